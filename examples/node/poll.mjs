// A live poll. A consumer counts the votes, and browsers follow the counts as server-sent events.
// It needs the package esker, and better-sqlite3 or pg.
//
//   node poll.mjs migrate
//   node poll.mjs work                        # any number of these
//   node poll.mjs serve
//   curl -X POST localhost:8000/votes/tea
//   curl -N localhost:8000/counts             # add -H 'Last-Event-ID: 7' to resume
//   esker stream rewind votes counter         # counts all votes again
import { once } from 'node:events';
import { createServer } from 'node:http';
import { App } from 'esker';

const url = process.env.DATABASE_URL ?? 'poll.db';
const app = new App(url);

const CREATE_TABLE = 'CREATE TABLE IF NOT EXISTS counts (choice TEXT PRIMARY KEY, votes INTEGER NOT NULL)';
const addVote = (choice) => `INSERT INTO counts VALUES (${choice}, 1) ON CONFLICT (choice) DO UPDATE SET votes = counts.votes + 1 RETURNING choice, votes`;

// On both databases, the counts, their announcements and the offset commit together, so each vote counts once.
async function onSqlite() {
  const { default: Database } = await import('better-sqlite3');
  const database = new Database(url, { timeout: 60_000 });
  const count = database.transaction((batch) => {
    if (batch.savedOffset === 0) database.exec('DELETE FROM counts');

    const changes = batch.events.map((vote) => database.prepare(addVote('?')).get(vote.payload));
    app.publishManyAtCommitIn(database, 'counts', changes);
    batch.saveIn(database);
  });
  return { count: count.immediate, createTable: () => database.exec(CREATE_TABLE) };
}

async function onPostgres() {
  const { default: pg } = await import('pg');
  const pool = new pg.Pool({ connectionString: url, allowExitOnIdle: true }).on('error', console.error);
  const count = async (batch) => {
    const client = await pool.connect();
    try {
      await client.query('BEGIN');
      if (batch.savedOffset === 0) await client.query('DELETE FROM counts');

      const changes = [];
      for (const vote of batch) changes.push(...(await client.query(addVote('$1'), [vote.payload])).rows);
      await app.publishManyAtCommitIn(client, 'counts', changes);
      await batch.saveIn(client);
      await client.query('COMMIT');
    } catch (error) {
      // Closing the connection rolls its transaction back.
      client.release(true);
      throw error;
    }
    client.release();
  };
  return { count, createTable: () => pool.query(CREATE_TABLE) };
}

const { count, createTable } = await (url.startsWith('postgres') ? onPostgres() : onSqlite());
app.consumer('votes', 'counter', count, { ttl: 5 });

// An event's offset is its id, so a browser that reconnects misses nothing.
async function sendCounts(response, after) {
  const gone = new AbortController();
  response.on('close', () => gone.abort()).writeHead(200, { 'Content-Type': 'text/event-stream' }).flushHeaders();

  for await (const change of app.subscribe('counts', { after, signal: gone.signal })) {
    if (!response.write(`id: ${change.offset}\ndata: ${JSON.stringify(change.payload)}\n\n`)) await once(response, 'drain', { signal: gone.signal });
  }
}

async function respond({ method, url: path, headers }, response) {
  if (method === 'GET' && path === '/counts') return sendCounts(response, Number(headers['last-event-id'] ?? 0));
  if (method !== 'POST' || !path.startsWith('/votes/')) return response.writeHead(404).end();

  await app.publish('votes', path.slice('/votes/'.length));
  response.writeHead(204).end();
}

const command = process.argv[2];
if (command === 'migrate') {
  await app.migrate();
  await createTable();
} else if (command === 'work') {
  await app.work();
} else if (command === 'serve') {
  const server = createServer((request, response) => respond(request, response).catch((error) => {
    if (error.name !== 'AbortError') console.error(error);
    response.destroy();
  }));
  server.listen({ host: '127.0.0.1', port: Number(process.env.PORT ?? 8000), backlog: 1024 });
} else {
  console.error('usage: node poll.mjs migrate | work | serve');
  process.exitCode = 2;
}
