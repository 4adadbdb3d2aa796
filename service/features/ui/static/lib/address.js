// The addresses of the UI. All of them are relative to ROOT, so the UI works below any path.

/** The URL that ends with "/ui/". */
export const ROOT = new URL(document.baseURI);

// The server's base is relative, and must not move when the router changes the address.
document.querySelector("base").href = ROOT.href;

/** Add a query to a path. Parameters without a value are left out. */
export function withQuery(path, parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value);
  const query = String(new URLSearchParams(given));
  if (!query) return path;
  return path + (path.includes("?") ? "&" : "?") + query.replaceAll("%2F", "/");
}

/** The present address, relative to ROOT. */
export const here = () => location.pathname.slice(ROOT.pathname.length) + location.search;
