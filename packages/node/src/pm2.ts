// pm2's cluster mode, which loads the app's script from a wrapper of its own (WORK-35).
import { basename } from 'node:path';

/** The app's script if this process is in a cluster of pm2. The wrapper cannot run outside that cluster. */
export function scriptInPm2Cluster(): string | undefined {
  // The variable alone proves nothing, because the app's child processes inherit it.
  return basename(process.argv[1] ?? '') === 'ProcessContainer.js' ? process.env.pm_exec_path : undefined;
}
