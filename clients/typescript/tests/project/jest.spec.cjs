const scenario = require("./scenario.cjs");

test("real timers", () => scenario(require("conclave-client")));

test("fake timers, installed before the package is loaded", async () => {
  jest.useFakeTimers();
  jest.resetModules();
  await scenario(require("conclave-client"), jest.advanceTimersByTime);
  expect(jest.getTimerCount()).toBe(0);
});

test("the test server", async () => {
  const cluster = await require("conclave-client/testing").Cluster.start({ binary: process.env.BINARY });
  await cluster.connect().timestamp();
  await cluster.close();
});
