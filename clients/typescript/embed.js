// Finishes the two builds, the ES module in dist and CommonJS in dist/cjs.

import { writeFileSync } from "node:fs";
import { buildSync } from "esbuild";

// As a string, the renewal thread's program survives an application's bundler.
const entryPoints = ["dist/renewal-thread.js"];
const [{ text }] = buildSync({ entryPoints, bundle: true, platform: "node", write: false }).outputFiles;
writeFileSync("dist/renewal-program.js", `export const program = ${JSON.stringify(text)};\n`);
writeFileSync("dist/cjs/renewal-program.js", `exports.program = ${JSON.stringify(text)};\n`);
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');
