// Compares recorded exchanges with an OpenAPI description. tests/github-api.sh runs it.
//
//   node tests/github-api.js DESCRIPTION EXCHANGES
//
// The fake sends only the fields that Shoal reads, so a response may lack required ones. The
// description omits many failures, so only the bodies of successful responses are compared.
const fs = require("fs");

const description = JSON.parse(fs.readFileSync(process.argv[2], "utf8"));
const exchanges = fs.readFileSync(process.argv[3], "utf8").trim().split("\n").map((line) => JSON.parse(line));

// GitHub sends null for a deleted fork, although the description does not allow that.
const ALSO_NULL = /\.head\.repo$/;

const resolve = (node) =>
  node?.$ref ? resolve(node.$ref.split("/").slice(1).reduce((parent, key) => parent[key], description)) : node;
const schemaOf = (body) => resolve(body)?.content?.["application/json"].schema;

function compare(value, reference, place, isRequest) {
  const schema = resolve(reference);
  if (!schema) return [`${place} is not described`];
  if (value === null) return schema.nullable || ALSO_NULL.test(place) ? [] : [`${place} may not be null`];
  const choices = (schema.oneOf ?? schema.anyOf)?.map((choice) => compare(value, choice, place, isRequest));
  if (choices) return choices.find((problems) => !problems.length) ?? choices[0];

  const type = Array.isArray(value) ? "array" : Number.isInteger(value) ? "integer" : typeof value;
  if (type !== schema.type) return [`${place} is ${type}, not ${schema.type}`];
  if (schema.enum && !schema.enum.includes(value)) return [`${place} may not be ${value}`];
  if (type === "array") return value.flatMap((item) => compare(item, schema.items, `${place}[]`, isRequest));
  if (type !== "object") return [];
  const missing = isRequest ? (schema.required ?? []).filter((key) => !(key in value)) : [];
  return Object.entries(value)
    .flatMap(([key, field]) => compare(field, schema.properties?.[key], `${place}.${key}`, isRequest))
    .concat(missing.map((key) => `${place}.${key} is missing`));
}

const patterns = Object.keys(description.paths).map((path) => [path, RegExp(`^${path.replace(/{.*?}/g, "[^/]+")}$`)]);
const operations = new Set();
const problems = new Set();
for (const { method, path, query, request, status, response } of exchanges) {
  const template = patterns.find(([, pattern]) => pattern.test(`/${path}`))?.[0];
  const operation = description.paths[template]?.[method.toLowerCase()];
  const name = `${method} ${template ?? path}`;
  const report = (found) => found.forEach((problem) => problems.add(`${name}: ${problem}`));
  operations.add(name);
  if (!operation) {
    report(["the operation is not described"]);
    continue;
  }
  for (const [key, text] of Object.entries(query)) {
    const parameter = (operation.parameters ?? []).map(resolve).find((p) => p.in === "query" && p.name === key);
    report(compare(/^\d+$/.test(text) ? Number(text) : text, parameter?.schema, `?${key}`, true));
  }
  if (request) report(compare(request, schemaOf(operation.requestBody), "request", true));
  if (status < 300) report(compare(response, schemaOf(operation.responses[status]), `response ${status}`, false));
}

console.log(`${exchanges.length} exchanges with ${operations.size} operations, ${problems.size} problems`);
problems.forEach((problem) => console.log(problem));
process.exitCode = problems.size ? 1 : 0;
