import NDK, { NDKEvent, NDKPrivateKeySigner, NDKRelaySet } from '@nostr-dev-kit/ndk';

export async function connect(url, signer) {
  const ndk = new NDK({
    explicitRelayUrls: [url],
    enableOutboxModel: false,
    autoConnectUserRelays: false,
    signer: signer && new NDKPrivateKeySigner(signer.secret),
    // NDK's own policy `signIn` does not send a refused event again.
    relayAuthDefaultPolicy: signer && (async () => true),
  });
  await ndk.connect();
  const relays = NDKRelaySet.fromRelayUrls([url], ndk);

  return {
    publish: (event) => new NDKEvent(ndk, event).publish(relays, 60_000),
    read: async (filter) => [...(await ndk.fetchEvents(filter, {}, relays))],
    close: () => ndk.pool.relays.forEach((relay) => relay.disconnect()),
  };
}
