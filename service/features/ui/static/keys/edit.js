// The single-key editor: edit, review the diff, resolve any conflict, and save or roll out.

import { withText } from "../application/control.js";
import { holdsSecret } from "../history/parts.js";
import { toBytes } from "../lib/bytes.js";
import { fill, focus, h } from "../lib/dom.js";
import { formatNumber } from "../lib/format.js";
import { navigate, warnIfUnsaved } from "../lib/router.js";
import { actions, button, field, form, input, linkButton, submitButton } from "../parts/form.js";
import { errorNotice, notice } from "../parts/notice.js";
import { activeRollouts, rolloutNotice } from "../rollouts/parts.js";
import { releaseForm } from "../rollouts/release.js";
import { codeView } from "../values/code-view.js";
import { diffView } from "../values/diff-view.js";
import { merge, trimNewline } from "../values/diff.js";
import { decodeText, guessFormat } from "../values/formats.js";
import { concealed } from "../values/secrets.js";
import { TextField, mask } from "../values/text-field.js";
import { countdown, pathHeader, reasonInput } from "./parts.js";
import { displayName, encodeKey, folderHref, keyHref } from "./paths.js";
import { SchemaValidator } from "./schema.js";
import { TYPE_MARKER, absentEntry, readKey, writeKey } from "./store.js";

const THEIR_VERSION_LABEL = "Their version (current)";

export function editPage(entry, context) {
  if (decodeText(entry.value) === null) {
    return pathHeader(entry.path, "Binary values can't be edited here. Use kvorum kv put.");
  }
  const editor = h("div");
  function open(isHidden) {
    const edit = new KeyEditor(entry, () => entry.path, context, () => isHidden);
    edit.field.area.autofocus = true;
    fill(editor, edit.render(keyHref(entry.path)));
    edit.field.area.focus();
  }
  const isSecret = holdsSecret(entry.path, displayText(entry), entry.isSecretItem);
  if (isSecret && entry.value.length > 0) {
    fill(editor, h("div.narrow",
      h("p", "The value is hidden because it may contain a secret."),
      actions(
        button("Replace value", () => open(true)),
        button("Show and edit", () => open(false)),
        linkButton("Cancel", keyHref(entry.path)))));
  } else {
    open(isSecret);
  }
  return [pathHeader(entry.path), editor];
}

export function newKeyPage(folder, context) {
  const name = input({ required: true, autofocus: true });
  const path = () => folder + encodeKey(name.value);
  const isHidden = () => name.value !== "" && holdsSecret(path(), null);
  const edit = new KeyEditor(absentEntry(null), path, context, isHidden);
  const prefixed = h("div.prefixed", folder && h("code", displayName(folder)), name);
  const nameField = field("Key name", prefixed, "Use slashes to create folders.");
  return [
    pathHeader(folder),
    h("h2.task", "New key"),
    edit.render(folderHref(folder), nameField),
  ];
}

const displayText = (entry) => decodeText(entry.value) ?? "(binary value)";

class KeyEditor {
  /** The version that the edit is based on. Saving fails if the key has changed since. */
  #base;
  #path;
  #isHidden;
  #bytesMax;
  #reason = reasonInput();
  /** Whether any save had an unknown outcome. It may have applied even if a retry fails. */
  #mayBeSaved = false;
  #editForm;
  #validator;
  /** Shows the conflicting version next to the editor. */
  #theirs = h("div.theirs", { hidden: true });
  #step = h("div");

  /**
   * @param path Returns the key's path, which changes as the user types a new key's name.
   * @param isHidden Returns whether to start with an empty editor and keep values masked.
   */
  constructor(entry, path, context, isHidden) {
    this.#base = entry;
    this.#path = path;
    this.#isHidden = isHidden;
    this.#bytesMax = context.value_bytes_max;
    this.field = new TextField(isHidden() ? "" : displayText(entry), path);
    this.field.area.addEventListener("input", () => this.#drawTheirs());
    this.#validator = new SchemaValidator(this.field.area, () => [path(), toBytes(this.field.text)]);
    this.field.element.querySelector(".editor").after(this.#validator.element);
    warnIfUnsaved(() => this.#isChanged);
  }

  render(cancelHref, nameField) {
    const { choice, update } = mask(this.field.area, this.#isHidden);
    this.field.element.querySelector(".editor").after(choice);
    this.#editForm = form(() => this.#check(),
      nameField,
      h("div.columns", this.#theirs, this.field.element),
      actions(submitButton("Review change"), linkButton("Cancel", cancelHref)));
    // Clear the previous validation result when the text or format changes.
    this.#editForm.oninput = () => {
      fill(this.#editForm.querySelector(".outcome"));
      this.#validator.checkSoon();
      update();
    };
    if (!nameField && !this.#isHidden()) this.#validator.check();
    return [this.#editForm, this.#step];
  }

  get #isChanged() {
    const { text } = this.field;
    return text !== decodeText(this.#base.value) && !(this.#isHidden() && text === "");
  }

  #concealIfSecret(label, view) {
    return this.#isHidden() ? h("div", concealed(label, h("div", view))) : view;
  }

  /** Show the review or conflict step. Hiding the textarea preserves its undo history. */
  #show(...content) {
    this.#editForm.hidden = true;
    fill(this.#step, content);
    focus(this.#step.querySelector("form") ?? this.#step.firstChild);
  }

  #showEditor() {
    fill(this.#step);
    this.#editForm.hidden = false;
    this.field.area.focus();
  }

  async #check() {
    if (this.#base.path !== this.#path()) {
      this.#base = absentEntry(this.#path());
      if (!this.#theirs.hidden) this.#rebase(this.#base, this.field.text);
    }
    if (this.#base.version && !this.#isChanged) return notice("unknown", "No changes to save");
    const { length } = toBytes(this.field.text);
    if (length > this.#bytesMax) {
      return notice("bad", "The value is too large",
        `It's ${formatNumber(length)} bytes; the limit is ${formatNumber(this.#bytesMax)}.`);
    }
    if (!await this.field.check()) {
      return notice("bad", "The value has a syntax error", "To save it anyway, set the format to Text.");
    }
    const [passesSchema, theirs, rollouts] = await Promise.all(
      [this.#validator.check(), this.#conflictingEntry(), activeRollouts(this.#base.path)]);
    if (!passesSchema) return notice("bad", "Schema validation failed");
    return theirs ? this.#showConflict(theirs) : this.#review(rollouts);
  }

  /** Return the stored entry if it has changed. Errors are ignored, since saving checks again. */
  async #conflictingEntry() {
    const stored = await readKey(this.#base.path).catch(console.warn);
    if (!stored || stored.stale || stored.version === this.#base.version) return null;
    return stored.version && decodeText(stored.value) === this.field.text ? null : stored;
  }

  async #review(rollouts) {
    const { path, version, session, flags, deadline } = this.#base;
    const { lineEndingsHint } = this.field;
    const before = version ? "Before your change" : "The key does not exist yet";
    const { text } = this.field;
    const after = withText(this.#base, text);
    const change = {
      diffs: [{ path, before: version ? this.#base : null, after }],
      label: `${version ? "Save" : "Create"} ${displayName(path)}`,
      reason: this.#reason,
      warnings: this.#validator.verdict?.Violations,
      write: (reason) => this.#save(text, reason),
      done: () => navigate(keyHref(path), notice("good", "Saved")),
      conflict: async () => this.#showConflict(await readKey(path)),
    };
    this.#show(await releaseForm(change, [
      rollouts.map(rolloutNotice),
      session && notice("warning", "This key is locked by a session", "The session keeps its lock."),
      this.#concealIfSecret("Show diff",
        diffView(before, displayText(this.#base), "After saving", text)),
      Boolean(lineEndingsHint) && h("p.hint", lineEndingsHint),
      Boolean(flags) && (flags < TYPE_MARKER || flags >= TYPE_MARKER + 2 ** 24)
        && h("p.hint", `The key keeps its flags (${flags}).`),
      deadline && h("p.hint", "The key keeps its TTL and expires ", countdown(deadline), "."),
    ], button("Keep editing", () => this.#showEditor())));
  }

  /** Return an error notice, or go back to the editor if the error is a schema violation. */
  async #handleSaveError(error, title) {
    if (error.status !== 422) return errorNotice(error, title);
    // Consul-compatible routes only return a message, so revalidate to get the violations.
    const violations = error.problem?.violations;
    if (violations) this.#validator.showViolations(violations);
    else if (await this.#validator.check()) return errorNotice(error, title);
    this.#showEditor();
    fill(this.#editForm.querySelector(".outcome"), notice("bad", `${title}: schema validation failed`));
    return null;
  }

  async #save(text, reason) {
    const { path } = this.#base;
    // The user may have navigated away during the request.
    const finish = (detail) =>
      this.#step.isConnected && navigate(keyHref(path), notice("good", "Saved", detail));
    try {
      const { flags } = withText(this.#base, text);
      if (await writeKey({ ...this.#base, flags }, toBytes(text), reason)) return finish(reason);
    } catch (error) {
      this.#mayBeSaved ||= error.uncertain;
      if (!this.#mayBeSaved) return this.#handleSaveError(error, "Not saved");
      return notice("warning", "Couldn't confirm that your change was saved", error.message,
        "It's safe to save again. Retrying won't overwrite a newer change.");
    }
    const theirs = await readKey(path);
    if (theirs.version && decodeText(theirs.value) === text) {
      return finish("The key already has this value.");
    }
    return this.#showConflict(theirs);
  }

  /** Return to the editor with `text`, using `theirs` as the new base version. */
  #rebase(theirs, text) {
    this.#base = theirs;
    this.#mayBeSaved = false;
    this.#theirs.hidden = !theirs.version;
    const label = text === this.field.text ? "Your version" : "Merged version";
    this.field.compare(label, text, theirs.version ? displayText(theirs) : null);
    this.#showEditor();
  }

  #drawTheirs() {
    if (this.#theirs.hidden) return;
    const stored = displayText(this.#base);
    const format = guessFormat(this.#base.path, stored);
    fill(this.#theirs,
      h("p.field-name", THEIR_VERSION_LABEL),
      this.#concealIfSecret("Show their version",
        h("div.value", codeView(trimNewline(stored), format, trimNewline(this.field.area.value)))),
      h("p.hint", "Saving replaces this version with yours."));
  }

  #showConflict(theirs) {
    const mine = this.field.text;
    const canMerge = this.#base.version && theirs.version && decodeText(theirs.value) !== null;
    const merged = canMerge ? merge(displayText(this.#base), mine, displayText(theirs)) : null;
    const continueWith = (text) => () => {
      this.#rebase(theirs, text);
      this.#editForm.requestSubmit();
    };
    const editMine = () => this.#rebase(theirs, merged ?? mine);
    const advice = merged === null
      ? "Compare the versions."
      : "Your change and theirs affect different lines, so you can merge them.";
    const title = this.#mayBeSaved
      ? "Your change may have been saved, but the key now has a different value"
      : `Not saved: ${describeConflict(this.#base, theirs)}`;
    const comparison = h("div", merged === null
      ? diffView(THEIR_VERSION_LABEL, displayText(theirs), "Your version", mine)
      : [
        diffView("Before", displayText(this.#base), "Their change (current)", displayText(theirs)),
        diffView("Before", displayText(this.#base), "Your change", mine),
      ]);
    // Don't reveal an existing secret to someone who was trying to create a new key.
    const isMasked = this.#isHidden() || theirs.isSecretItem
      || (!this.#base.version && holdsSecret(theirs.path, displayText(theirs)));
    this.#show(
      notice("warning", title, `${advice} You can review the result before saving.`),
      isMasked ? concealed("Show both values", comparison) : comparison,
      actions(
        merged !== null && button("Merge changes", continueWith(merged), "primary"),
        button("Edit side by side", editMine, merged === null && "primary"),
        button("Keep mine", continueWith(mine)),
        button("Discard mine", () => navigate(keyHref(theirs.path)))));
  }
}

function describeConflict(base, theirs) {
  if (!base.version) return "this key already exists";
  if (base.deadline && !theirs.version) return "the key is gone, and recreating it won't restore its TTL";
  return `the key was ${theirs.version ? "changed" : "deleted"} while you were editing`;
}
