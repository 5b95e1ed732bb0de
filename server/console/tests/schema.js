// Writes schema.d.ts: the types of the native API, from a server's OpenAPI document.

import { writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";
import { Cluster } from "./cluster.js";

const cluster = await Cluster.start();
const document = await (await fetch(`${cluster.url}/v1/openapi.json`)).json();
await cluster.stop();
// A message that is also used in requests has no required fields, but a response has all of them.
const types = await openapiTS(document, { propertiesRequiredByDefault: true });
writeFileSync("schema.d.ts", astToString(types));
