import { readFileSync } from 'node:fs';
import { app, pool } from './lib/database.js';

await pool.query(readFileSync('../tables.sql', 'utf8'));
await app.migrate();
