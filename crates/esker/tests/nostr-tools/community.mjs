// The life of a community, once with the events of each library: nostr-tools, applesauce and welshman. Arguments: the relay's URL,
// and the operator's secret key in hexadecimal.
import assert from 'node:assert/strict';
import WebSocket from 'ws';
import * as welshman from '@welshman/util';
import * as factories from 'applesauce-common/factories';
import * as applesauce from 'applesauce-common/helpers';
import * as nip29 from 'nostr-tools/nip29';
import { finalizeEvent, generateSecretKey, getPublicKey } from 'nostr-tools/pure';
import { Relay, useWebSocketImplementation } from 'nostr-tools/relay';
import { hexToBytes } from 'nostr-tools/utils';

useWebSocketImplementation(WebSocket);
const [url, secret] = process.argv.slice(2);
const address = url.replace('ws', 'http');
const { self } = await (await fetch(address, { headers: { Accept: 'application/nostr+json' } })).json();

async function manage(method, ...params) {
  const request = { method, params };
  const authorization = await welshman.makeHttpAuth(address, 'POST', JSON.stringify(request));
  const answer = await welshman.sendManagementRequest(address, request, finalizeEvent(authorization, hexToBytes(secret)));
  assert.equal(answer.error, undefined);
  return answer.result;
}

/** A new key that has joined the relay. */
async function member(code) {
  const [key, relay] = [generateSecretKey(), await Relay.connect(url)];
  const sign = async (template) => finalizeEvent({ ...(await template) }, key);
  const send = async (template) => {
    const event = await sign(template);
    await relay.publish(event);
    return event;
  };
  const find = (filter) => new Promise((resolve, reject) => {
    const events = [];
    const subscription = relay.subscribe([filter], {
      eoseTimeout: 60_000,
      onevent: (event) => events.push(event),
      oneose: () => { resolve(events); subscription.close(); },
      onclose: reject,
    });
  });
  await assert.rejects(send(welshman.makeEvent(1)), /blocked/);
  await relay.auth(sign);
  await send(welshman.makeEvent(welshman.RELAY_JOIN, { tags: [['-'], ['claim', code]] }));
  return { pubkey: getPublicKey(key), relay, send, find };
}

const plain = (kind, id, ...tags) => welshman.makeEvent(kind, { tags: [['h', id], ...tags] });
const libraries = {
  'nostr-tools': (id) => ({
    create: () => nip29.generateCreateGroupEventTemplate(id),
    edit: () => nip29.generateEditGroupMetadataEventTemplate({
      metadata: { id, name: 'Pond', isPrivate: true, isRestricted: true, isClosed: true },
    }),
    invite: (code) => nip29.generateCreateInviteEventTemplate(id, code),
    join: (code) => nip29.generateGroupJoinRequestEventTemplate(id, code),
    chat: (seen) => plain(9, id, ['previous', ...seen.map((event) => event.id.slice(0, 8))]),
    add: (key) => nip29.generatePutUserEventTemplate(id, key),
    erase: (event) => nip29.generateDeleteEventEventTemplate(id, event.id, '', [event.id.slice(0, 8)]),
    remove: (key) => nip29.generateRemoveUserEventTemplate(id, key),
    leave: () => nip29.generateGroupLeaveRequestEventTemplate(id),
    end: () => nip29.generateDeleteGroupEventTemplate(id),
    name: (list) => nip29.parseGroupMetadataEvent(list).name,
    admins: (list) => nip29.parseGroupAdminsEvent(list).map((admin) => admin.pubkey),
    members: (list) => nip29.parseGroupMembersEvent(list).map((member) => member.pubkey),
  }),
  applesauce: (id, group = { id, relay: url }) => ({
    // Its `CreateGroupFactory` throws, as it takes the empty text for the relay's URL.
    create: () => plain(applesauce.CREATE_GROUP_KIND, id),
    edit: () => factories.EditGroupMetadataFactory.create(group, { id, name: 'Pond', isPrivate: true, isClosed: true }),
    invite: (code) => factories.CreateGroupInviteFactory.create(group).modifyPublicTags((tags) => [...tags, ['code', code]]),
    join: (code) => factories.GroupJoinRequestFactory.create(group, undefined, code),
    chat: (seen) => factories.GroupMessageFactory.create(group, 'hello').previous(seen),
    add: (key) => factories.PutUserFactory.create(group, key),
    erase: (event) => factories.DeleteGroupEventFactory.create(group, event),
    remove: (key) => factories.RemoveUserFactory.create(group, key),
    leave: () => factories.GroupLeaveRequestFactory.create(group),
    end: () => factories.DeleteGroupFactory.create(group),
    name: (list) => applesauce.getGroupMetadata(list).name,
    admins: (list) => applesauce.getGroupAdmins(list).map((admin) => admin.pubkey),
    members: (list) => applesauce.getGroupMembers(list),
  }),
  welshman: (h) => ({
    create: () => welshman.makeRoomCreateEvent({ h }),
    edit: (event) => welshman.makeRoomEditEvent({ ...welshman.readRoomMeta(event), name: 'Pond', isPrivate: true, isClosed: true }),
    invite: (code) => plain(9009, h, ['code', code]),
    join: (code) => (code ? plain(welshman.ROOM_JOIN, h, ['code', code]) : welshman.makeRoomJoinEvent({ h })),
    chat: () => plain(welshman.MESSAGE, h),
    add: (key) => welshman.makeRoomAddMemberEvent({ h }, key),
    erase: (event) => plain(welshman.ROOM_DELETE_EVENT, h, ['e', event.id]),
    remove: (key) => welshman.makeRoomRemoveMemberEvent({ h }, key),
    leave: () => welshman.makeRoomLeaveEvent({ h }),
    end: () => welshman.makeRoomDeleteEvent({ h }),
    name: (list) => welshman.readRoomMeta(list).name,
    admins: (list) => welshman.getPubkeyTagValues(list.tags),
    members: (list) => welshman.getPubkeyTagValues(list.tags),
  }),
};

for (const [id, library] of Object.entries(libraries)) {
  console.log(id);
  const room = library(id);
  await manage('createclaim', id);
  assert.deepEqual(await manage('listclaims'), [id]);
  const [ada, bob, eve] = [await member(id), await member(id), await member(id)];
  await manage('deleteclaim', id);
  const list = async (kind) => (await ada.find({ kinds: [kind], authors: [self], '#d': [id] }))[0];
  const messages = { kinds: [9], '#h': [id] };

  const created = await ada.send(room.create());
  await ada.send(room.edit(await list(39000)));
  assert.equal(room.name(await list(39000)), 'Pond');
  assert.deepEqual(room.admins(await list(39001)), [ada.pubkey]);

  await assert.rejects(bob.send(room.join()), /restricted/);
  await ada.send(room.invite('sesame'));
  await bob.send(room.join('sesame'));
  await ada.send(room.add(eve.pubkey));
  assert.deepEqual(room.members(await list(39002)).sort(), [ada, bob, eve].map(({ pubkey }) => pubkey).sort());

  const hello = await bob.send(room.chat([created]));
  const spam = await eve.send(room.chat([created, hello]));
  await ada.send(room.erase(spam));
  await ada.send(room.remove(eve.pubkey));
  assert.deepEqual((await bob.find(messages)).map((event) => event.id), [hello.id]);
  await assert.rejects(eve.find(messages), /restricted/);

  await bob.send(room.leave());
  assert.deepEqual(room.members(await list(39002)), [ada.pubkey]);
  await ada.send(room.end());
  assert.equal(await list(39000), undefined);

  await bob.send(welshman.makeEvent(welshman.RELAY_LEAVE, { tags: [['-']] }));
  const members = welshman.getTagValues('member', (await ada.find({ kinds: [welshman.RELAY_MEMBERS], authors: [self] }))[0].tags);
  assert.deepEqual([ada, bob].map(({ pubkey }) => members.includes(pubkey)), [true, false]);
  for (const { relay } of [ada, bob, eve]) relay.close();
}
console.log('all steps passed');
// nostr-tools leaves the timer of a refused subscription running.
process.exit(0);
