// Puts the program into the package, which then works on systems like this one. ESKER_PROGRAM names one that is built already.
import { execFileSync } from 'node:child_process';
import { chmodSync, copyFileSync, mkdirSync } from 'node:fs';

function build() {
  const command = ['build', '--release', '--locked', '--package=esker', '--message-format=json-render-diagnostics'];
  const messages = execFileSync('cargo', command, { cwd: '../..', encoding: 'utf8', maxBuffer: 1 << 28, stdio: ['ignore', 'pipe', 'inherit'] });
  return messages.trim().split('\n').map((line) => JSON.parse(line).executable).find(Boolean);
}

const target = `bin/esker-${process.platform}-${process.arch}${process.platform === 'win32' ? '.exe' : ''}`;
mkdirSync('bin', { recursive: true });
copyFileSync(process.env.ESKER_PROGRAM ?? build(), target);
chmodSync(target, 0o755);
