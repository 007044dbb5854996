// Paths that are only known at run time.
//
// Next.js reads the calls of `fs` and `path` to decide which files its standalone output needs. A path that
// it cannot predict makes it copy the whole project, unless the call has a `turbopackIgnore` comment.
import { existsSync } from 'node:fs';
import { resolve } from 'node:path';

export function absolutePath(path: string, folder = '.'): string {
  return resolve(/* turbopackIgnore: true */ folder, path);
}

export function exists(path: string): boolean {
  return existsSync(/* turbopackIgnore: true */ path);
}
