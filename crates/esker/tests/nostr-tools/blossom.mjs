// Two libraries upload, list, read and delete a file.
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import * as sdk from 'blossom-client-sdk';
import { BlossomClient } from 'nostr-tools/nipb7';
import { PlainKeySigner } from 'nostr-tools/signer';

const server = `http://${process.argv[2]}`;
const signer = new PlainKeySigner(new Uint8Array(32).fill(7));
const sign = (draft) => signer.signEvent(draft);
const owner = await signer.getPublicKey();

const client = new BlossomClient(server, signer);
const { Actions } = sdk;
const libraries = {
  'nostr-tools': {
    upload: (file) => client.uploadBlob(file),
    list: () => client.list(),
    read: (hash) => client.download(hash),
    remove: (hash) => client.delete(hash),
  },
  'blossom-client-sdk': {
    upload: (file) => Actions.uploadBlob(server, file, { onAuth: (_, hash) => sdk.createUploadAuth(sign, hash, { servers: [server] }) }),
    list: () => Actions.listBlobs(server, owner, { onAuth: () => sdk.createListAuth(sign) }),
    read: async (hash) => (await Actions.downloadBlob(server, hash, { onAuth: () => sdk.createDownloadAuth(sign, hash) })).arrayBuffer(),
    remove: (hash) => Actions.deleteBlob(server, hash, { onAuth: () => sdk.createDeleteAuth(sign, hash) }),
  },
};

for (const [name, { upload, list, read, remove }] of Object.entries(libraries)) {
  const bytes = randomBytes(300_000);
  const described = await upload(new Blob([bytes], { type: 'application/pdf' }));
  assert.equal(described.url, `${server}/${described.sha256}.pdf`, name);
  assert.deepEqual(await list(), [described], name);
  assert.ok(bytes.equals(Buffer.from(await read(described.sha256))), name);
  await remove(described.sha256);
  assert.deepEqual(await list(), [], name);
}
