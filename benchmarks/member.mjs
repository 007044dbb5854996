// A member of a relay, for files.py.
//   member.mjs key            prints its public key
//   member.mjs token HASH…    prints a header that allows to upload these files
//   member.mjs chat URL       publishes a note every 10 ms until its input ends, and prints the p99 of the time to OK
import { Buffer } from "node:buffer";
import { log } from "node:console";
import { on, once } from "node:events";
import { createRequire } from "node:module";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { setTimeout } from "node:timers/promises";
import { URL } from "node:url";

const require = createRequire(new URL("../crates/esker/tests/nostr-tools/", import.meta.url));
const { finalizeEvent, getPublicKey } = require("nostr-tools/pure");
const WebSocket = require("ws");

const secret = new Uint8Array(32).fill(7);
const now = () => Math.floor(Date.now() / 1000);
const sign = (kind, tags, content) => finalizeEvent({ kind, tags, content, created_at: now() }, secret);

async function chat(url) {
  const socket = new WebSocket(url);
  const messages = on(socket, "message", { close: ["close"] });
  await once(socket, "open");
  const times = [];
  process.stdin.resume();
  while (!process.stdin.readableEnded) {
    const message = JSON.stringify(["EVENT", sign(1, [], String(Math.random()))]);
    const start = performance.now();
    socket.send(message);
    let answer = [];
    while (answer[0] !== "OK") answer = JSON.parse((await messages.next()).value[0]);
    if (!answer[2]) throw new Error(answer[3]);
    times.push(performance.now() - start);
    await setTimeout(10);
  }
  socket.terminate();
  return times.sort((one, other) => one - other)[Math.floor(times.length * 0.99)];
}

function token(...hashes) {
  const tags = [["t", "upload"], ["expiration", String(now() + 3600)], ...hashes.map((hash) => ["x", hash])];
  return `Authorization: Nostr ${Buffer.from(JSON.stringify(sign(24242, tags, ""))).toString("base64")}`;
}

const [command, ...rest] = process.argv.slice(2);
log(await { key: () => getPublicKey(secret), token, chat }[command](...rest));
