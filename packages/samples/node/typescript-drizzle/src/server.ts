import { createServer } from 'node:http';
import { TransactionRollbackError } from 'drizzle-orm';
import { db } from './database.js';
import { takeBack } from './returns.js';
import { placeOrder } from './tasks.js';
import { inSpan } from './tracing.js';

async function respond({ pathname, searchParams }: URL): Promise<number> {
  if (pathname === '/health') return 200;
  const [, resource, id] = /^\/(orders|returns)\/(\d+)$/.exec(pathname) ?? [];
  if (id === undefined) return 404;
  try {
    if (resource === 'returns') {
      await takeBack.enqueue(Number(id));
      return 201;
    }
    await db.transaction(async (tx) => {
      await placeOrder(tx, Number(id));
      if (searchParams.has('rollback')) tx.rollback();
    });
    return 201;
  } catch (error) {
    if (error instanceof TransactionRollbackError) return 409;
    console.error(String(error));
    return 503;
  }
}

const server = createServer((request, response) => {
  void inSpan('request', () => respond(new URL(request.url ?? '/', 'http://localhost'))).then((status) => response.writeHead(status).end());
});
server.listen(Number(process.env.PORT), '127.0.0.1');
process.once('SIGTERM', () => server.close(() => void db.$client.end()));
