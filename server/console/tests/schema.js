// Writes schema.d.ts: the types of the native API, from the OpenAPI document of `conclave dev`.

import { writeFileSync } from "node:fs";
import openapiTS, { astToString } from "openapi-typescript";
import ts from "typescript";

const [member] = process.env.CONCLAVE_ENDPOINTS.split(",");
const document = await (await fetch(`http://${member}/v1/openapi.json`)).json();
// Responses have every field that is not optional, and their 64-bit integers are strings.
const types = await openapiTS(document, {
  propertiesRequiredByDefault: true,
  transform: (schema) => (schema.format?.endsWith("int64") ? ts.factory.createTypeReferenceNode("string") : undefined),
});
writeFileSync("schema.d.ts", astToString(types));
