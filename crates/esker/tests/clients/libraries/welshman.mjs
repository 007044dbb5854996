import { Pool, PublishStatus, Socket, defaultSocketPolicies, makeSocketPolicyAuth, publishOne, requestOne } from '@welshman/net';

export function connect(relay, signer) {
  const policies = [...defaultSocketPolicies, ...(signer ? [makeSocketPolicyAuth({ sign: signer.signEvent })] : [])];
  const pool = new Pool({ makeSocket: (url) => new Socket(url, policies) });
  const options = { relay, context: { pool } };

  return {
    async publish(event) {
      const { status, detail } = await publishOne({ ...options, event, timeout: 60_000 });
      if (status !== PublishStatus.Success) throw new Error(detail);
    },
    read(filter) {
      // welshman ignores EOSE while a challenge is unanswered. Without a signer, only a time-out ends the request, as in its `load`.
      const signal = signer ? undefined : AbortSignal.timeout(5000);
      return requestOne({ ...options, filters: [filter], autoClose: true, signal });
    },
    close: () => pool.clear(),
  };
}
