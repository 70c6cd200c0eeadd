// The npm package with Jest. docs/develop/test-with-vitest.md has the tests with Vitest.

const { execFileSync, spawnSync } = require("node:child_process");
const { once } = require("node:events");
const { connect } = require("node:net");
const { setTimeout: sleep } = require("node:timers/promises");
const { SQS } = require("@aws-sdk/client-sqs");
const { Server, findProgram } = require("tercet");
const { useTercet } = require("tercet/jest");

jest.setTimeout(60_000);

async function isListening(url) {
  const socket = connect(Number(new URL(url).port), "127.0.0.1");
  try {
    return Boolean(await once(socket, "connect"));
  } catch {
    return false;
  } finally {
    socket.destroy();
  }
}

describe("with a server", () => {
  const tercet = useTercet("--queue", "declared");
  // As in a module of an application, it is older than the server.
  const sqs = new SQS();

  test.each([1, 2])("test %i has only the declared queues, and the real time", async () => {
    const { QueueUrls } = await sqs.listQueues();
    expect(QueueUrls).toEqual([`${tercet.endpointUrl}/000000000000/declared`]);
    expect(Math.abs((await tercet.now()) - Date.now())).toBeLessThan(60_000);
    await sqs.createQueue({ QueueName: "other" });
    await tercet.advance({ days: 3 });
    const listed = execFileSync(findProgram(), ["queue", "list"], { env: process.env });
    expect(String(listed)).toContain("other");
  });

  test("a delay ends when the clock has moved", async () => {
    const { QueueUrl } = await sqs.getQueueUrl({ QueueName: "declared" });
    await sqs.sendMessage({ QueueUrl, MessageBody: "later", DelaySeconds: 900 });
    await tercet.advance({ minutes: 13 });
    expect((await sqs.receiveMessage({ QueueUrl })).Messages).toBeUndefined();
    await tercet.advance({ minutes: 1, seconds: 60 });
    expect((await sqs.receiveMessage({ QueueUrl })).Messages).toHaveLength(1);
  });

  test.each([[{ day: 3 }], [{ days: -1 }], [3], [undefined]])("%j is no duration", async (by) => {
    await expect(tercet.advance(by)).rejects.toThrow("give a duration");
  });
});

test("other tests keep their environment", () => {
  expect(process.env.AWS_ENDPOINT_URL_SQS).toBeUndefined();
  expect(process.env.AWS_PROFILE).toBe("missing");
});

test("a failed start gives the reason", async () => {
  await expect(Server.start("--init", "missing.toml")).rejects.toThrow("missing.toml");
});

test("a server ends when it is stopped", async () => {
  const server = await Server.start();
  await server.stop();
  expect(await isListening(server.endpointUrl)).toBe(false);
});

test("a server ends when its process is killed", async () => {
  const program = `require("tercet").Server.start().then(({ endpointUrl }) => {
    console.log(endpointUrl);
    process.kill(process.pid, 9);
  })`;
  const url = String(spawnSync(process.execPath, ["-e", program], { cwd: __dirname }).stdout);
  while (await isListening(url.trim())) await sleep(100);
});
