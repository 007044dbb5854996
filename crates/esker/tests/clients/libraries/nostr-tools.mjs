import { SimplePool } from 'nostr-tools/pool';

export function connect(url, signer) {
  const pool = new SimplePool();
  const onauth = signer?.signEvent;
  pool.automaticallyAuth = () => onauth;

  return {
    publish: (event) => Promise.all(pool.publish([url], event, { onauth })),
    read: (filter) => pool.querySync([url], filter, { onauth, maxWait: 60_000 }),
    close: () => pool.destroy(),
  };
}
