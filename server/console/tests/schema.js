// Writes schema.d.ts: the types of the native API, from a server's OpenAPI document.

import { writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";
import ts from "typescript";
import { Cluster } from "./cluster.js";

const cluster = await Cluster.start();
const document = await (await fetch(`${cluster.url}/v1/openapi.json`)).json();
await cluster.stop();
// Responses have every field that is not optional, and their 64-bit integers are strings.
const types = await openapiTS(document, {
  propertiesRequiredByDefault: true,
  transform: (schema) => (schema.format?.endsWith("int64") ? ts.factory.createTypeReferenceNode("string") : undefined),
});
writeFileSync("schema.d.ts", astToString(types));
