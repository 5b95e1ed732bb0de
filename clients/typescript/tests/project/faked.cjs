// Installs fake timers, and then loads the package. usage: node faked.cjs node|sinon require|import

const scenario = require("./scenario.cjs");

const [library, loader] = process.argv.slice(2);

function install() {
  // Node.js's own sockets need `process.nextTick`.
  if (library === "sinon") return require("@sinonjs/fake-timers").install({ toNotFake: ["nextTick"] });
  const { timers } = require("node:test").mock;
  timers.enable();
  return timers;
}

async function main() {
  const clock = install();
  const conclave = loader === "require" ? require("conclave-client") : await import("conclave-client");
  await scenario(conclave, (ms) => clock.tick(ms));
  console.log("passed");
}

main();
