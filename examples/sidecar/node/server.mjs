// A web server that reloads its configuration from a file. See docs/guides/kubernetes.md.
import { randomUUID } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";

const { CONFIG_FILE, START_ID_FILE, PORT = 8080 } = process.env;
const RELOAD_INTERVAL_MS = 1000;
const DRAIN_MS = 10_000;

let config = loadConfig();
let reloadError = null;
let isDraining = false;

function loadConfig() {
  const loaded = JSON.parse(readFileSync(CONFIG_FILE, "utf8"));
  for (const field of ["banner", "currency"]) {
    if (typeof loaded[field] !== "string") {
      throw new TypeError(`${field} must be a string`);
    }
  }
  return loaded;
}

function reloadConfig() {
  try {
    config = loadConfig();
    reloadError = null;
  } catch (error) {
    reloadError = error;
  }
}

function renderPage() {
  const price = new Intl.NumberFormat("en-US", { style: "currency", currency: config.currency });
  return `${config.banner}: mugs are ${price.format(12)}\n`;
}

function checkHealth() {
  // We keep serving after a failed reload, but the rollout has to find out about it.
  if (reloadError) {
    throw reloadError;
  }
  renderPage();
  return "ok\n";
}

const server = createServer((request, response) => {
  if (isDraining) {
    response.setHeader("Connection", "close");
  }
  response.setHeader("Content-Type", "text/plain; charset=utf-8");
  try {
    response.end(request.url === "/health" ? checkHealth() : renderPage());
  } catch (error) {
    console.error(`${request.url} failed: ${error.message}`);
    response.writeHead(500).end("internal server error\n");
  }
});

// Kubernetes keeps routing requests to a pod for a few seconds after it sends SIGTERM.
process.on("SIGTERM", () => {
  isDraining = true;
  setTimeout(() => server.close(), DRAIN_MS);
});

// The sidecar detects restarts by watching this ID. Our PID wouldn't work, since it's always 1.
writeFileSync(START_ID_FILE, randomUUID());
setInterval(reloadConfig, RELOAD_INTERVAL_MS).unref();
server.listen(PORT);
