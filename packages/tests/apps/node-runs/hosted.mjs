// A worker whose app has listeners of its own. The argument has the options of `work`.
import { EventEmitter, once } from 'node:events';
import { appendFileSync } from 'node:fs';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { App } from '../../../node/dist/index.js';
import { KEPT, errorWithSecrets, url } from './support.mjs';

const app = new App(url);
const log = (line) => appendFileSync('log', `${line}\n`);

// Without a listener for `error`, this callback throws if listening ends.
const prices = new EventEmitter().on('change', () => log(app.isWorker ? 'worker' : 'parent'));
const listener = await app.listen('prices', (error) => prices.emit(error ? 'error' : 'change', error));
process.on('unhandledRejection', (error) => log(error.message));

// A subscription counts as a listener. An error of this loop is an unhandled rejection.
const subscription = app.subscribe('prices');
void (async () => {
  for await (const { offset } of subscription) appendFileSync('events', `${offset}\n`);
})();

app.task('prints', () => {
  console.log('printed');
  console.error('warned');
  return [...process.execArgv, ...process.argv.slice(1)];
}, KEPT);
app.task('unlistens', () => [listener, subscription].forEach((each) => each.close()), KEPT);
app.task('lingers', async (_, job) => {
  log('lingering');
  await once(job.stopping, 'abort');
  // A listener would get its error after a second.
  await sleep(1500);
}, KEPT);
app.task('strays', async () => {
  void Promise.reject(errorWithSecrets());
  await nextTurn();
  return 'finished';
}, KEPT);
app.task('quotes', ({ text }) => {
  throw Object.assign(new Error(`${text}\n\tsecond line`, { cause: text }), { name: text });
});
app.task('forges', ({ text }) => {
  const cause = new Error(text, { cause: new Error(`${text} of the last cause`) });
  throw Object.assign(new Error('forged', { cause }), { stack: `Error: forged\n    at ${text} of the stack` });
});

const work = () => app.work(JSON.parse(process.argv[2] ?? '{}'));
await (app.isWorker ? work() : app.withLock('only worker', work).catch((error) => log(error.message)));
