// Translates the database URLs of apps and ORMs into the program's (WORK-19).
import { randomBytes } from 'node:crypto';
import { fileURLToPath } from 'node:url';
import { absolutePath, exists } from './files.js';

/** The PostgreSQL schema of a store, or `null` on SQLite. An object stands for `public` or `esker`, and caches which one holds the store. */
export type Schema = string | { found?: string | null } | null;

export interface Location {
  /** The URL for the program. */
  url: string;
  schema: Schema;
}

export const DEFAULT_SCHEMA = 'esker';

/** These configure only the pool or the driver of Prisma, pg, postgres.js or SQLAlchemy. The program refuses other unknown parameters. */
const CLIENT_PARAMETERS = new Set([
  'check_same_thread',
  'connection_limit',
  'idle_timeout',
  'max',
  'max_connection_lifetime',
  'max_idle_connection_lifetime',
  'max_lifetime',
  'pgbouncer',
  'pool_timeout',
  'prepare',
  'prepared_statement_cache_size',
  'query_timeout',
  'socket_timeout',
  'statement_cache_size',
  'statement_timeout',
  'timeout',
  'uselibpqcompat',
]);

/** The URL of a test's own schema in a database. */
export function withNewSchema(url: string): string {
  if (typeof url !== 'string') throw new TypeError(`the database URL must be a string, not ${typeof url}`);
  const separator = url.slice(url.lastIndexOf('@') + 1).includes('?') ? '&' : '?';
  return `${url}${separator}schema=esker_test_${randomBytes(8).toString('hex')}`;
}

/** Finds the store that a URL or a path names. */
export function locate(url: string): Location {
  if (typeof url !== 'string') throw new TypeError(`the database URL must be a string, not ${typeof url}`);
  const server = /^postgres(?:ql)?(?:\+\w+)?:\/\/(.*)/s.exec(url)?.[1];
  return server === undefined ? locateFile(url) : locateServer(server);
}

function locateServer(address: string): Location {
  // A password may contain an unescaped `?`, and a parameter an unescaped `@`.
  const login = /^(?![^@]*\/[^@]*\?\w+=|[^@:]*(:\d+)?\?\w+=)[^@]*@/.exec(address)?.[0] ?? '';
  const [place, given] = splitQuery(address.slice(login.length));
  let parameters = translateTls(given);
  let schema: Schema = decodeURIComponent(valueOf(parameters, 'schema') ?? DEFAULT_SCHEMA).replaceAll('"', '""');
  // Prisma's URLs name `public` for the app's tables, and its migrations would drop Esker's there. But a store may be there already.
  if (schema === 'public') {
    parameters = [...parameters.filter((parameter) => nameOf(parameter) !== 'schema'), 'prefer_schema=public'];
    schema = {};
  }
  return { url: `postgres://${login}${place}${parameters.length > 0 ? '?' : ''}${parameters.join('&')}`, schema };
}

/** Rewrites the TLS parameters of Prisma, pg and asyncpg as libpq's. */
function translateTls(parameters: string[]): string[] {
  const accept = valueOf(parameters, 'sslaccept');
  const translated = parameters.map((parameter) => parameter
    .replace(/^ssl=(false|0)$/, 'sslmode=disable')
    .replace(/^(ssl=1|ssl(mode)?=no-verify)$/, 'sslmode=require')
    .replace(/^ssl=(?!true$)/, 'sslmode='));
  if (accept !== 'strict' && accept !== 'accept_invalid_certs') return translated;
  // For Prisma, `sslcert` is the certificate of the server's authority.
  const kept = translated.filter((parameter) => !['sslaccept', 'sslcert'].includes(nameOf(parameter)));
  if (accept !== 'strict' || valueOf(kept, 'sslmode') === 'disable') return kept;
  const authority = valueOf(parameters, 'sslrootcert') ?? valueOf(parameters, 'sslcert') ?? 'system';
  return [...kept, 'sslmode=verify-full', `sslrootcert=${authority}`];
}

function locateFile(url: string): Location {
  const [place, parameters] = splitQuery(url);
  if ((url.startsWith('file:') || url === ':memory:') && exists(url)) {
    throw new TypeError(`\`${url}\` is the name of a file, but is not read as a path; write \`./${url}\``);
  }
  if (url.startsWith('file:')) {
    return file(place.startsWith('file://') ? fileURLToPath(place) : prismaPath(decodeURIComponent(place.slice('file:'.length))), parameters);
  }
  // As in SQLAlchemy, an absolute path makes four slashes.
  const path = /^sqlite3?(?:\+\w+)?:\/\/\/(.*)/s.exec(place)?.[1];
  if (path !== undefined) return file(decodeURIComponent(path), parameters);
  if (/:\/\/|\b(host|dbname)=/.test(url)) {
    throw new TypeError('give a SQLite file as `app.db`, `file:app.db` or `sqlite:app.db`, or a URL like `postgres://user@host/name`');
  }
  return url.startsWith('sqlite:') ? file(decodeURIComponent(place.slice('sqlite:'.length)), parameters) : file(url, []);
}

/** Before version 7, Prisma resolves a relative path from the folder of its schema. */
function prismaPath(path: string): string {
  const besideSchema = absolutePath(path, 'prisma');
  return path !== '' && !exists(path) && exists(besideSchema) ? besideSchema : path;
}

function file(path: string, parameters: string[]): Location {
  if (path === '' || path === ':memory:') {
    throw new TypeError('give a SQLite file such as `app.db`: workers cannot open an in-memory database');
  }
  // Workers may change their folder.
  const absolute = absolutePath(path).replace(/[%?#]/g, encodeURIComponent);
  return { url: `sqlite:${absolute}?${['adopt=true', ...parameters].join('&')}`, schema: null };
}

/** The text before the `?`, and the parameters that concern Esker, still encoded. */
function splitQuery(url: string): [string, string[]] {
  const [place = '', query = ''] = url.split(/\?(.*)/s);
  return [place, query.split('&').filter((parameter) => parameter !== '' && !CLIENT_PARAMETERS.has(nameOf(parameter)))];
}

function nameOf(parameter: string): string {
  return parameter.replace(/=.*/s, '');
}

/** The last value applies, as in the program. */
function valueOf(parameters: string[], name: string): string | undefined {
  return parameters.findLast((parameter) => nameOf(parameter) === name)?.slice(name.length + 1);
}
