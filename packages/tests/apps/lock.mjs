// Waits for a lock, and leaves a line in the log.
import { appendFileSync } from 'node:fs';
import { App } from '../../node/dist/index.js';

const app = new App(process.env.DATABASE_URL);
await app.withLock('l', () => appendFileSync('log', 'node\n'));
