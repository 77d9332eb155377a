// Tests of chorale/testing. $CHORALE_BINARY has the server.

import assert from "node:assert/strict";
import {spawn} from "node:child_process";
import {once} from "node:events";
import {existsSync, mkdtempSync, readdirSync, rmSync} from "node:fs";
import {tmpdir} from "node:os";
import {join} from "node:path";
import {createInterface} from "node:readline";
import {test} from "node:test";
import {DeniedError} from "chorale";
import {TestCluster} from "chorale/testing";
import {texts, until} from "./helpers.mjs";

test("a cluster with TLS checks tokens, loses its leader, and restarts it", async (t) => {
  const cluster = await TestCluster.start({nodes: 3, tls: true});
  t.after(() => cluster.close());
  const client = cluster.client();
  await client.publish("shop/a", "1");

  const reader = cluster.client({token: await cluster.createToken("reader", {subscribe: "shop/**"})});
  await assert.rejects(reader.publish("shop/a"), DeniedError);
  await assert.rejects(cluster.client({token: ""}).get("shop/a"), DeniedError);

  const killed = await cluster.killLeader();
  await client.publish("shop/a", "2");
  assert.notEqual(await cluster.leader(), killed);
  await cluster.restart();
  assert.deepEqual(texts((await reader.load("shop/a")).messages), ["1", "2"]);

  await cluster.close();
  assert.deepEqual([client.state, existsSync(cluster.tlsCa)], ["closed", false]);
});

for (const end of ["SIGKILL", "its last line"]) {
  test(`a cluster doesn't outlive a process that ends by ${end}`, async (t) => {
    const dir = mkdtempSync(join(tmpdir(), "orphan-"));
    t.after(() => rmSync(dir, {recursive: true}));
    const script = `import {TestCluster} from "chorale/testing";
      const cluster = await TestCluster.start();
      await cluster.client().publish("t");
      console.log(cluster.addresses[0]);
      process.stdin.resume();`;
    const env = {...process.env, TMPDIR: dir, CHORALE_TOKEN: "of-another-cluster", CHORALE_TLS_CA: "missing.crt"};
    const options = {env, stdio: ["pipe", "pipe", "inherit"]};
    const child = spawn(process.execPath, ["--input-type=module", "-e", script], options);
    const [address] = await once(createInterface(child.stdout), "line");
    const answers = () => fetch(`http://${address}/readyz`).then(() => true, () => false);
    assert.ok(await answers());

    if (end === "SIGKILL") child.kill(end);
    child.stdin.end();
    await until(async () => readdirSync(dir).length === 0 && !(await answers()));
  });
}

test("a missing program and a wrong size are named", async () => {
  await assert.rejects(TestCluster.start({binary: "no-such-program"}), /no-such-program: .* set CHORALE_BINARY/);
  await assert.rejects(TestCluster.start({nodes: 0}), /pass 1 to 9/);
});
