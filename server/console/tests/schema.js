// Writes schema.d.ts: the types of the native API, from a server's OpenAPI document.

import { writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";
import { Cluster } from "./cluster.js";

const cluster = await Cluster.start();
const document = await (await fetch(`${cluster.url}/v1/openapi.json`)).json();
await cluster.stop();
// The console also relies on nested messages, such as `header`, which the document does not require.
for (const schema of Object.values(document.components.schemas)) {
  schema.required = undefined;
}
const types = await openapiTS(document, { propertiesRequiredByDefault: true });
writeFileSync("schema.d.ts", astToString(types));
