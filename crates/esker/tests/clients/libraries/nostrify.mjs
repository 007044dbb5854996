import { NRelay1 } from '@nostrify/nostrify';
import { makeAuthEvent } from 'nostr-tools/nip42';

export function connect(url, signer) {
  const relay = new NRelay1(url, { auth: signer && ((challenge) => signer.signEvent(makeAuthEvent(url, challenge))) });

  return {
    publish: (event) => relay.event(event),
    read: (filter) => relay.query([filter]),
    close: () => relay.close(),
  };
}
