import { Relay } from 'applesauce-relay';
import { distinctUntilChanged, filter, lastValueFrom, toArray } from 'rxjs';

export function connect(url, signer) {
  const relay = new Relay(url);
  if (signer) relay.challenge$.pipe(filter(Boolean), distinctUntilChanged()).subscribe(() => relay.authenticate(signer).catch(console.error));

  return {
    async publish(event) {
      const { ok, message } = await relay.publish(event);
      if (!ok) throw new Error(message);
    },
    read: (asked) => lastValueFrom(relay.request(asked).pipe(toArray())),
    close: () => relay.close(),
  };
}
