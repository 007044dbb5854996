// Express and the worker share this process.
const { once } = require('node:events');
const express = require('express');
const { app, prisma } = require('./database');
const { takeBack } = require('./returns');
const { placeOrder } = require('./tasks');

class Declined extends Error {}

const web = express();
web.get('/health', (_request, response) => response.sendStatus(200));
web.post('/orders/:id', async (request, response) => {
  try {
    await prisma.$transaction(async (tx) => {
      await placeOrder(tx, Number(request.params.id));
      if (request.query.rollback) throw new Declined();
    });
    response.sendStatus(201);
  } catch (error) {
    if (!(error instanceof Declined)) throw error;
    response.sendStatus(409);
  }
});
web.post('/returns/:id', async (request, response) => {
  await takeBack.enqueue(Number(request.params.id));
  response.sendStatus(201);
});

async function main() {
  const worker = await app.start({ capacity: 8 });
  const server = web.listen(process.env.PORT, '127.0.0.1');
  await once(process, 'SIGTERM');
  await Promise.all([once(server.close(), 'close'), worker.stop()]);
  await prisma.$disconnect();
}

main();
