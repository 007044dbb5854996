// Stands before pebble, and adds what that lacks. `busy` refuses the first order, and `renews` asks for an early renewal, once.
// It prints each order, and each refusal.
import { readFileSync } from 'node:fs';
import { createServer, request } from 'node:https';
import { text } from 'node:stream/consumers';

const [port, pebble, mode] = process.argv.slice(2);
const [cert, key, ca] = ['pebble.pem', 'pebble.key', 'root.pem'].map((name) => readFileSync(name));
let isFirst = true;

createServer({ cert, key }, async (asked, answer) => {
  const json = (status, value, headers) => answer.writeHead(status, headers).end(JSON.stringify(value));
  if (asked.url.startsWith('/renewal/')) {
    const start = new Date(Date.now() + (isFirst ? -1e4 : 1e9));
    isFirst = false;
    return json(200, { suggestedWindow: { start, end: start } }, { 'retry-after': 3600 });
  }
  if (asked.url === '/order-plz') {
    const refuses = mode === 'busy' && isFirst;
    console.log(JSON.stringify({ at: Date.now(), refuses }));
    if (refuses) {
      isFirst = false;
      return json(503, { type: 'urn:ietf:params:acme:error:rateLimited', detail: 'busy' }, { 'retry-after': 9 });
    }
  }
  const { method, headers, url: path } = asked;
  asked.pipe(request({ host: '127.0.0.1', port: pebble, servername: 'localhost', ca, method, headers, path }, async (got) => {
    if (path !== '/dir' || mode !== 'renews') return got.pipe(answer.writeHead(got.statusCode, got.headers));
    json(200, { ...JSON.parse(await text(got)), renewalInfo: `https://${headers.host}/renewal` });
  }));
}).listen(port, '127.0.0.1');
