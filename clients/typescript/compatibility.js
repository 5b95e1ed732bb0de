// Fails if a program that compiles with a release's declarations may not compile with the current ones.
// usage: node compatibility.js RELEASED CURRENT; .ci/interfaces runs it. It rewrites both directories.

import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import ts from "typescript";

// Like instances of classes, these come from the client, so they may gain required members. Programs
// build the values of all other types, which may accept more but must not require more.
const RECEIVED = new Set([
  "BatchOutcome",
  "Enqueued",
  "FoundJob",
  "GroupInfo",
  "Job",
  "JobStatus",
  "Leader",
  "Loss",
  "QueueSettings",
  "QueueStats",
  "Redriven",
  "SlotMember",
]);

const [released, current] = process.argv.slice(2).map((it) => resolve(it));
const options = { strict: true, skipLibCheck: true, target: ts.ScriptTarget.ES2022, module: ts.ModuleKind.NodeNext };
const program = ts.createProgram([`${released}/index.d.ts`, `${current}/index.d.ts`], options);
const checker = program.getTypeChecker();
const [before, after] = [released, current].map(exportsOf);
const kept = before.filter((old) => after.some((it) => it.name === old.name));

function exportsOf(directory) {
  const index = checker.getSymbolAtLocation(program.getSourceFile(`${directory}/index.d.ts`));
  return checker.getExportsOfModule(index).map((exported) => {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const isValue = symbol.valueDeclaration && !exported.declarations.some(ts.isTypeOnlyExportDeclaration);
    const isType = symbol.flags & ts.SymbolFlags.Type;
    const types = [isType && checker.getDeclaredTypeOfSymbol(symbol), isValue && checker.getTypeOfSymbol(symbol)];
    return { name: exported.name, node: symbol.declarations[0], isValue, isType, types: types.filter(Boolean) };
  });
}

function isIn(directory, node) {
  return node.getSourceFile().fileName.startsWith(`${directory}/`);
}

/** The members, parameters, results and type arguments of a type that the client declares. */
function* partsOf(type, directory) {
  const isOwn = (node) => node && isIn(directory, node);
  const part = (suffix, symbol) => ({ suffix, type: checker.getTypeOfSymbol(symbol), node: symbol.declarations[0] });
  if (type.isUnion()) {
    for (const it of type.types) yield* partsOf(it, directory);
    return;
  }
  for (const member of type.getProperties()) {
    const node = member.declarations?.[0];
    if (isOwn(node) && !isPrivate(node)) yield part(`.${node.name.getText()}`, member);
  }
  for (const signature of [...type.getCallSignatures(), ...type.getConstructSignatures()]) {
    if (!isOwn(signature.declaration)) continue;
    yield* signature.parameters.map((it, index) => part(`(parameter ${index + 1})`, it));
    yield { suffix: "()", type: signature.getReturnType() };
  }
  for (const it of type.typeArguments ?? []) if (!it.isTypeParameter()) yield { suffix: "<>", type: it };
}

/** Assignability overlooks the removal of an optional member or of a last parameter. */
function* removed(path, oldType, newTypes, ancestors = []) {
  if (ancestors.includes(oldType)) return;
  const newParts = newTypes.flatMap((it) => [...partsOf(it, current)]);
  for (const { suffix, type, node } of partsOf(oldType, released)) {
    const matches = newParts.filter((it) => it.suffix === suffix).map((it) => it.type);
    if (node && matches.length === 0) yield [node, path + suffix];
    else yield* removed(path + suffix, type, [...new Set(matches)], [...ancestors, oldType]);
  }
}

function removals() {
  const paths = before.flatMap(({ name, node, types }) => {
    const now = after.find((it) => it.name === name);
    return now ? types.flatMap((it) => [...removed(name, it, now.types)]) : [[node, name]];
  });
  // Many paths lead to one declaration. The shortest names it best.
  const shortest = new Map(paths.sort((a, b) => b[1].length - a[1].length));
  return [...shortest.values()].sort().map((path) => `${path} is gone`);
}

function replace(node, text) {
  return { start: node.getStart(), end: node.end, text };
}

/** Turns methods into properties, since the compiler lets a method narrow its parameters. */
function* strictMethods(node) {
  const methods = (node.members ?? []).filter((it) => ts.isMethodDeclaration(it) || ts.isMethodSignature(it));
  const head = (it) => it.getText().slice(0, (it.questionToken ?? it.name).end - it.getStart());
  for (const method of methods) {
    const overloads = methods.filter((it) => head(it) === head(method));
    const signatures = overloads.map((it) => it.getText().slice(head(it).length)).join(" ");
    yield replace(method, method === overloads[0] ? `${head(method)}: { ${signatures} };` : "");
  }
  const children = [];
  ts.forEachChild(node, (it) => void children.push(it));
  for (const child of children) if (!methods.includes(child)) yield* strictMethods(child);
}

/**
 * Renames the exported declarations, so that references to them mean the current ones, as they do
 * in an upgraded program. Otherwise a new method of `Client` would break each function that takes one.
 */
function* redirections(file) {
  for (const { name, node } of kept.filter((it) => it.node.getSourceFile() === file)) {
    const local = node.name.text;
    for (const it of checker.getSymbolAtLocation(node.name).declarations) yield replace(it.name, `Released${name}`);
    // No other class is assignable to one with private members.
    for (const it of node.members ?? []) if (isPrivate(it)) yield replace(it, "");
    const text = `import { ${name} as ${local} } from "${current}/index.js"; export { ${local} };\n`;
    yield { start: file.end, end: file.end, text };
  }
}

function isPrivate(member) {
  return member.getText().startsWith("#") || member.getText().startsWith("private ");
}

function rewrite(file) {
  const edits = [...strictMethods(file), ...redirections(file)].sort((a, b) => b.start - a.start);
  const apply = (source, { start, end, text }) => source.slice(0, start) + text + source.slice(end);
  writeFileSync(file.fileName, edits.reduce(apply, file.text));
}

/** Statements that compile if this export is compatible. */
function* assertions({ name, node, isValue, isType }) {
  const [old, now] = [`Released${name}`, `current.${name}`];
  const isClass = ts.isClassDeclaration(node);
  yield `import { ${old} } from "${node.getSourceFile().fileName.replace(/\.d\.ts$/, ".js")}";`;
  if (isType) {
    const parameters = node.typeParameters ?? [];
    const list = (items, text) => (items.length > 0 ? `<${items.map(text)}>` : "");
    const [from, to] = isClass || RECEIVED.has(name) ? [now, old] : [old, now];
    const [declared, names] = [list(parameters, (it) => it.getText()), list(parameters, (it) => it.name.text)];
    const required = parameters.filter((it) => !it.default);
    yield `${declared}(it: ${from}${names}): ${to}${names} => it;`;
    yield `(it: ${now}${list(required, () => "never")}) => it;`;
  }
  if (isValue && isClass) {
    yield `${now} satisfies new (...it: ConstructorParameters<typeof ${old}>) => unknown;`;
    yield `${now} satisfies Omit<typeof ${old}, "prototype">;`;
  } else if (isValue) yield `${now} satisfies typeof ${old};`;
}

function incompatibilities() {
  for (const file of program.getSourceFiles()) if (isIn(released, file) || isIn(current, file)) rewrite(file);
  const path = `${released}/assertions.ts`;
  const statements = kept.flatMap((it) => [...assertions(it)].map((text) => ({ name: it.name, text })));
  const header = `import * as current from "${current}/index.js";`;
  writeFileSync(path, [header, ...statements.map((it) => it.text)].join("\n"));
  return ts.getPreEmitDiagnostics(ts.createProgram([path], options)).map(({ file, start, messageText }) => {
    const text = ts.flattenDiagnosticMessageText(messageText, "\n");
    // The changelog announces a break by the name of its export.
    const statement = file?.fileName === path && statements[file.getLineAndCharacterOfPosition(start).line - 1];
    return statement ? `${statement.name}: ${text}` : text;
  });
}

const breaks = [...removals(), ...incompatibilities()];
for (const text of breaks) console.error(text.replaceAll(`${released}/`, "released/").replaceAll(`${current}/`, ""));
process.exitCode = breaks.length > 0 ? 1 : 0;
