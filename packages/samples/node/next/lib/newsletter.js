// This task is enqueued without a connection, so the web server needs Esker's program.
import { app } from './database.js';

export const EDITION = 'edition 0';
export const subscribe = app.task('subscribe', () => EDITION, { keepDone: 3600 });
