// Calls the package for Node. fixtures.py defines the arguments of a call.
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { App, each, range, transaction, url } from './connection.mjs';

const SPEC = '@every 1h';
const app = new App(url, { name: 'growth' });
// `removeUndeclared` refuses an app without tasks.
app.task('declared', () => {});
let followers = [];

const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
const renamed = (options) => Object.fromEntries(Object.entries(options).map(([name, value]) => [camelCase(name), value]));
const queue = (call) => app.queue(call.name);
const job = (call) => queue(call).job(call.id);
const payload = ({ text }) => ({ text });
const payloads = (call) => Array(call.count).fill(payload(call));
const inside = (work) => (call) => transaction((connection) => work(call, connection));

async function subscribe(call) {
  let missing = call.count;
  for await (const event of app.subscribe(call.name, { consumer: call.item })) {
    if (--missing === 0) return event.offset;
  }
}

async function follow(call) {
  for (const { subscription } of followers) subscription.close();
  followers = call.names.map((name) => {
    const subscription = app.subscribe(name, { after: call.id });
    return { subscription, next: subscription[Symbol.asyncIterator]().next() };
  });
  // The helper opens them in the background.
  await sleep(50 + followers.length / 2);
}

async function deliver(call) {
  await app.publish(call.name, payload(call));
  return Promise.all(followers.slice(0, call.names.length).map(({ next }) => next));
}

async function listen(call) {
  const wakes = range(call.count).map(() => Promise.withResolvers());
  const listeners = await Promise.all(wakes.map(({ resolve }) => app.listen(call.item, resolve)));
  await app.notify(call.item);
  await Promise.all(wakes.map(({ promise }) => promise));
  for (const listener of listeners) listener.close();
}

async function publishPair(call, connection, name) {
  await app.publishAtCommitIn(connection, name, payload(call));
  await app.publishIn(connection, name, payload(call));
}

async function scheduleIn(call) {
  const prepared = await app.queue('jobs').prepareSchedule(call.item, SPEC, payload(call));
  return transaction((connection) => prepared.saveIn(connection));
}

const OPERATIONS = {
  'enqueue': (c) => queue(c).enqueue(payload(c), c.options[0]),
  'enqueue/in': inside((c, own) => queue(c).enqueueIn(own, payload(c), c.options[0])),
  'enqueue/outbox': (c) => app.outboxQueue('unserved').enqueue(payload(c)),
  'enqueue_many': (c) => queue(c).enqueueMany(payloads(c), c.options),
  'enqueue_many/in': inside((c, own) => queue(c).enqueueManyIn(own, payloads(c), c.options)),
  'enqueue_each': inside((c, own) => each(c.options, (options) => queue(c).enqueueIn(own, payload(c), options))),
  'find': (c) => queue(c).find({ uniqueKey: c.item }).then(Boolean),
  'find/idempotent': (c) => queue(c).find({ idempotencyKey: c.item }).then(Boolean),
  'status': (c) => job(c).status().then(Boolean),
  'result': (c) => job(c).result(),
  'list_ready': (c) => queue(c).jobs('ready'),
  'list_dead': (c) => queue(c).jobs('dead'),
  'list_tenant': async (c) => (await app.jobs({ tenant: c.item })).jobs,
  'list_key': async (c) => (await app.jobs({ key: c.item })).jobs,
  'count_jobs': async () => (await app.jobs()).jobs,
  'cancel': (c) => job(c).cancel(),
  'cancel/in': inside((c, own) => job(c).cancelIn(own)),
  'redrive': (c) => job(c).redrive(),
  'delete_dead': (c) => job(c).deleteDead(),
  'redrive_all': (c) => queue(c).redriveAll(),
  'pause_and_resume': (c) => queue(c).pause().then(() => queue(c).resume()),
  'signal': (c) => job(c).signal(c.item, c.text),
  'signal/in': inside((c, own) => job(c).signalIn(own, c.item, c.text)),
  'send': (c) => job(c).send(c.item, c.text),
  'send/in': inside((c, own) => job(c).sendIn(own, c.item, c.text)),
  'publish': (c) => app.publish(c.name, payload(c), { key: c.item }),
  'publish/in': inside((c, own) => app.publishIn(own, c.name, payload(c))),
  'publish_many': (c) => app.publishMany(c.name, payloads(c)),
  'publish_many/in': inside((c, own) => app.publishManyIn(own, c.name, payloads(c))),
  'publish_many/at_commit': inside((c, own) => app.publishManyAtCommitIn(own, c.name, payloads(c))),
  'publish_each/pairs': inside((c, own) => each(c.names, (name) => publishPair(c, own, name))),
  'read': (c) => app.read(c.name, { after: c.id, limit: c.count }),
  'read/consumer': (c) => app.read(c.name, { consumer: c.item, limit: c.count }),
  'subscribe': subscribe,
  'follow': follow,
  'deliver': deliver,
  'idle_subscriptions': (c) => sleep(1000 * c.count),
  'save_offset': (c) => app.saveOffset(c.name, c.item, c.id),
  'save_offset/in': inside((c, own) => app.saveOffsetIn(own, c.name, c.item, c.id)),
  'saved_offset': (c) => app.savedOffset(c.name, c.item),
  'newest_offset': (c) => app.newestOffset(c.name),
  'seek': (c) => app.seek(c.name, c.item, c.id),
  'rewind': (c) => app.rewind(c.name, c.item),
  'skip': (c) => app.skip(c.name, c.item, c.id),
  'pause_consumer': (c) => app.pauseConsumer(c.name, c.item).then(() => app.resumeConsumer(c.name, c.item)),
  'delete_consumer': (c) => app.deleteConsumer(c.name, c.item),
  'trim': (c) => app.trim(c.name, c.id),
  'trim/consumed': (c) => app.trimConsumed(c.name),
  'delete_stream': (c) => app.deleteStream(c.name),
  'notify': (c) => app.notify(c.name),
  'notify/in': inside((c, own) => app.notifyIn(own, c.name)),
  'listen': listen,
  'lock': (c) => app.withLock(c.item, ({ fence }) => fence),
  'lock_turns': (c) => Promise.all(range(c.count).map(() => app.withLock(c.item, ({ fence }) => fence))),
  'schedule': (c) => app.queue('jobs').schedule(c.item, SPEC, payload(c)),
  'schedule/in': scheduleIn,
  'unschedule': (c) => app.unschedule(c.item),
  'unschedule/in': inside((c, own) => app.unscheduleIn(own, c.item)),
  'get_schedule': (c) => app.getSchedule(c.item).then(Boolean),
  'list_schedules': () => app.schedules(),
  'pause_schedule': async (c) => (await app.pauseSchedule(c.item)) && app.resumeSchedule(c.item),
  'remove_undeclared': async () => (await app.removeUndeclared()).length === 0,
};

/** Zero if the call had no effect. */
const summary = (result) => (Array.isArray(result) ? result.length : Number(result !== false && result !== 0));

console.log('{}');
for await (const line of createInterface({ input: process.stdin })) {
  const call = JSON.parse(line);
  const result = await OPERATIONS[call.operation]({ ...call, options: call.options.map(renamed) });
  console.log(JSON.stringify({ result: summary(result) }));
}
