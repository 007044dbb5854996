import { NostrFetcher } from 'nostr-fetch';

// This library neither publishes nor authenticates.
export function connect(url) {
  const fetcher = NostrFetcher.init({ webSocketConstructor: WebSocket });

  return {
    read: (filter) => fetcher.fetchAllEvents([url], filter, {}, { abortSubBeforeEoseTimeoutMs: 60_000 }),
    close: () => fetcher.shutdown(),
  };
}
