// Exercises the npm package etcd3 against the servers at argv[2].

const assert = require('assert');
const fs = require('fs');
const { Election, Etcd3, EtcdLockFailedError } = require('etcd3');

// The package exports this enum only to TypeScript.
const SERIALIZABLE = 1;

const { ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_USER } = process.env;
const scheme = ETCDCTL_CACERT ? 'https' : 'http';
const hosts = process.argv[2].split(',').map((host) => `${scheme}://${host}`);
const secrets = ETCDCTL_CACERT && {
  credentials: {
    rootCertificate: fs.readFileSync(ETCDCTL_CACERT),
    certChain: fs.readFileSync(ETCDCTL_CERT),
    privateKey: fs.readFileSync(ETCDCTL_KEY),
  },
  auth: { username: ETCDCTL_USER.split(':')[0], password: ETCDCTL_USER.split(':')[1] },
};
const client = new Etcd3({ hosts, ...secrets });

const event = (emitter, name) => new Promise((resolve, reject) => {
  emitter.once(name, resolve);
  if (name !== 'error') emitter.once('error', reject);
});

async function keys() {
  await client.put('k/1').value('one');
  await client.put('k/2').value(JSON.stringify({ two: 2 }));
  await client.put('k/3').value(Buffer.from([0, 255]));
  assert.equal(await client.get('k/1').string(), 'one');
  assert.deepEqual(await client.get('k/2').json(), { two: 2 });
  assert.deepEqual(await client.get('k/3').buffer(), Buffer.from([0, 255]));
  assert.equal(await client.get('k/none').string(), null);
  const descending = client.getAll().prefix('k/').sort('Key', 'Descend').limit(2);
  assert.deepEqual(await descending.keys(), ['k/3', 'k/2']);
  assert.equal(await client.getAll().prefix('k/').count(), 3);
  const previous = await client.put('k/1').value('uno').getPrevious();
  assert.equal(previous.value.toString(), 'one');
  await client.put('k/1').touch();
  assert.equal((await client.delete().prefix('k/')).deleted, '3');
  await assert.rejects(client.put('').value('x').exec(), /key is not provided/);
}

async function transactions() {
  await client.put('t').value('1');
  const change = () => client
    .if('t', 'Value', '==', '1')
    .and('t', 'Version', '==', 1)
    .then(client.put('t').value('2'))
    .else(client.get('t'))
    .commit();
  assert.equal((await change()).succeeded, true);
  const second = await change();
  assert.equal(second.succeeded, false);
  assert.equal(second.responses[0].response_range.kvs[0].value.toString(), '2');

  // Increment one key from concurrent transactions.
  const add = () => client.stm({ retries: 100, isolation: SERIALIZABLE })
    .transact(async (tx) => tx.put('sum').value((await tx.get('sum').number() || 0) + 1));
  await Promise.all(Array.from({ length: 10 }, add));
  assert.equal(await client.get('sum').number(), 10);
}

async function leases() {
  const lease = client.lease(2);
  await lease.put('l').value('x');
  // The client keeps the lease alive.
  await new Promise((resolve) => setTimeout(resolve, 3000));
  assert.equal(await client.get('l').string(), 'x');
  await lease.revoke();
  assert.equal(await client.get('l').string(), null);

  const lost = client.lease(60);
  const id = await lost.grant();
  const told = event(lost, 'lost');
  await client.leaseClient.leaseRevoke({ ID: id });
  await lost.keepaliveOnce().catch(() => {});
  assert.match((await told).message, /expired or revoked/);
}

async function locks() {
  const [first, second] = [client.lock('L'), client.lock('L')];
  await first.acquire();
  await assert.rejects(second.acquire(), EtcdLockFailedError);
  await first.release();
  await second.acquire();
  await second.release();
}

async function watches() {
  const watcher = await client.watch().prefix('w/').create();
  const put = event(watcher, 'put');
  const deleted = event(watcher, 'delete');
  const { header } = await client.put('w/1').value('a');
  await client.delete().key('w/1');
  assert.equal((await put).value.toString(), 'a');
  assert.equal((await deleted).key.toString(), 'w/1');
  await watcher.cancel();

  const past = client.watch().key('w/1').startRevision(header.revision).watcher();
  assert.equal((await event(past, 'put')).mod_revision, header.revision);
  await past.cancel();

  // Use one member: another may apply the compaction later and still serve the old revision.
  const one = new Etcd3({ hosts: hosts[0], ...secrets });
  const newest = (await one.put('w/1').value('b')).header.revision;
  await one.kv.compact({ revision: newest });
  const late = one.watch().key('w/1').startRevision(header.revision).watcher();
  assert.match((await event(late, 'error')).message, /canceled/);
  one.close();
}

async function elections() {
  const [one, two] = [new Election(client, 'E', 5), new Election(client, 'E', 5)];
  const first = one.campaign('one');
  await event(first, 'elected');
  const observer = await two.observe();
  assert.equal(observer.leader(), 'one');
  const second = two.campaign('two');
  let change = event(observer, 'change');
  await first.proclaim('uno');
  assert.equal(await change, 'uno');
  const elected = event(second, 'elected');
  await first.resign();
  await elected;
  while (observer.leader() !== 'two') await event(observer, 'change');
  await second.resign();
  await observer.cancel();
}

async function cluster() {
  const { members } = await client.cluster.memberList({});
  assert.equal(members.length, hosts.length);
  const status = await client.maintenance.status();
  assert(members.some((member) => member.ID === status.leader));
  assert.deepEqual((await client.maintenance.alarm({ action: 'Get' })).alarms, []);
  let bytes = 0;
  for await (const part of await client.maintenance.snapshot()) bytes += part.blob.length;
  assert(bytes > 0);
}

(async () => {
  for (const part of [keys, transactions, leases, locks, watches, elections]) await part();
  // The package sends these calls without credentials.
  if (!secrets) await cluster();
  client.close();
  console.log('done');
  // The package may otherwise keep the process alive for a long time.
  process.exit();
})().catch((error) => {
  console.error(error);
  process.exit(1);
});
