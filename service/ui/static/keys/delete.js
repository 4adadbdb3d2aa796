// Deletes a key or a folder, after the user has typed its name.

import { h } from "../lib/dom.js";
import { go } from "../lib/router.js";
import { confirmByName } from "../parts/form.js";
import { notice } from "../parts/notice.js";
import { keyCount, pathHead } from "./parts.js";
import { folderHref, keyHref, nameOf, parentOf } from "./paths.js";
import { deleteFolder, deleteKey, listFolder } from "./store.js";

export function deleteKeyPage(entry) {
  const back = keyHref(entry.path);
  async function submit() {
    if (await deleteKey(entry)) return showDeleted(entry.path);
    return notice("bad", "Not deleted", "The key was changed after you opened this page.",
      h("a", { href: back }, "Look at the value now"));
  }
  return [
    pathHead(entry.path, "Deleting a key can't be undone."),
    entry.session && notice("warning", "A session has locked this key", "It loses the lock."),
    confirmByName({ name: nameOf(entry.path), label: "Delete the key", back, submit }),
  ];
}

export async function deleteFolderPage(path) {
  const keys = keyCount(await listFolder(path, "", 1));
  return [
    pathHead(path, `This deletes ${keys}, including those in subfolders. It can't be undone.`),
    confirmByName({
      name: nameOf(path),
      label: `Delete ${keys}`,
      back: folderHref(path),
      submit: () => deleteFolder(path).then(() => showDeleted(path)),
    }),
  ];
}

const showDeleted = (path) =>
  go(folderHref(parentOf(path)), notice("good", `Deleted ${nameOf(path)}`));
