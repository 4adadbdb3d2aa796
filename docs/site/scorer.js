/** Ranks search results by how well a page's title and its best heading match the query. */
var Scorer = {
  title: 15,
  partialTitle: 3,
  objNameMatch: 11,
  objPartialMatch: 3,
  objPrio: {},
  objPrioDefault: 0,
  term: 5,
  partialTerm: 2,

  score([page, title, anchor, , score]) {
    // Sphinx also lists matching sections. Rank whole pages above those.
    if (anchor) return score;
    const query = stems(new URLSearchParams(location.search).get("q") ?? "");
    const bestHeading = Math.max(0, ...headings(page).map((text) => overlap(query, text)));
    return score + 12 * overlap(query, title) + 20 * bestHeading + sectionBonus(page);
  },
};

function stems(text) {
  const stemmer = new Stemmer();
  const words = splitQuery(text.toLowerCase()).filter((word) => !stopwords.has(word));
  return words.map((word) => stemmer.stemWord(word));
}

/** Return the fraction of the query's words that appear in `text`. */
function overlap(query, text) {
  const words = stems(text);
  return query.filter((stem) => words.includes(stem)).length / (query.length || 1);
}

function headings(page) {
  const { alltitles, docnames } = Search._index;
  return Object.keys(alltitles).filter((heading) =>
    alltitles[heading].some(([index]) => docnames[index] === page),
  );
}

/** Most people who search want a guide, and few want the pages for contributors. */
function sectionBonus(page) {
  if (/^docs\/(guides|operations|python)\//.test(page)) return 1;
  return /^(docs\/development|raft)\//.test(page) ? -10 : 0;
}
