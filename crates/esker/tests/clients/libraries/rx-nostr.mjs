import { createRxNostr, createRxOneshotReq } from 'rx-nostr';
import { verifier } from 'rx-nostr-crypto';
import { lastValueFrom, map, toArray } from 'rxjs';

export function connect(url, signer) {
  const client = createRxNostr({ verifier, signer, authenticator: signer && 'auto', eoseTimeout: 60_000 });
  client.setDefaultRelays([url]);

  return {
    async publish(event) {
      const { ok, notice } = await lastValueFrom(client.send(event));
      if (!ok) throw new Error(notice);
    },
    read: (filter) =>
      lastValueFrom(
        client.use(createRxOneshotReq({ filters: [filter] })).pipe(
          map((packet) => packet.event),
          toArray(),
        ),
      ),
    close: () => client.dispose(),
  };
}
