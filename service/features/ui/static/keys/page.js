// Chooses the page for an address below /ui/keys/.

import { setTitle } from "../lib/router.js";
import { deleteFolderPage, deleteKeyPage } from "./delete.js";
import { editPage, newKeyPage } from "./edit.js";
import { folderPage } from "./folder.js";
import { keyPage, missingKeyPage } from "./key.js";
import { canonical, isFolder, nameOf, pathInQuery } from "./paths.js";
import { accessTo, readKey } from "./store.js";

export async function keysPage({ rest, query, context }) {
  const path = pathInQuery("key") ?? pathInQuery("folder") ?? canonical(rest);
  const action = query.get("do");
  if (path) setTitle(nameOf(path));

  if (isFolder(path) && !pathInQuery("key")) {
    if (action === "new") return newKeyPage(path, context);
    if (action === "delete" && path) return deleteFolderPage(path);
    return folderPage(path, canonical(query.get("from") ?? ""));
  }
  const [entry, access] = await Promise.all([readKey(path), accessTo(path)]);
  if (action === "edit" && access.write) return editPage(entry, context);
  if (!entry.version) return missingKeyPage(path, access);
  if (action === "delete" && access.write) return deleteKeyPage(entry);
  return keyPage(entry, access, context);
}
