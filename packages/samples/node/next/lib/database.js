import { App } from 'esker';
import pg from 'pg';

export const app = new App(process.env.DATABASE_URL, { name: 'shop' });
export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });

// A lost connection also fails its query, and the pool replaces it.
pool.on('error', () => undefined);
pool.on('connect', (client) => client.on('error', () => undefined));

export async function transaction(work, end = 'COMMIT') {
  const client = await pool.connect();
  try {
    await client.query('BEGIN');
    await work(client);
    await client.query(end);
  } catch (error) {
    client.release(error);
    throw error;
  }
  client.release();
}
