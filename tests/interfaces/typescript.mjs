// Prints what a program that compiles with the released declarations would miss in the current ones, and fails if there is any.
//
//     node typescript.mjs RELEASED CURRENT     (folders with package.json and the declarations in dist/)
//
// The compiler resolves all types, and judges the simple ones and those of other packages. It can't judge ours as a whole: it
// holds two copies of a class with private fields incompatible, and accepts a lost option, a lost parameter, or a narrower
// parameter of a method. So this file compares our types member by member.

import { readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import ts from "typescript";

const { TypeFlags, SymbolFlags, SignatureKind } = ts;

/** A program reads an output, and supplies an input. An output may gain members, and an input may gain optional ones. */
const OUTPUT = "output";
const INPUT = "input";
const opposite = (role) => (role === OUTPUT ? INPUT : OUTPUT);

const folders = process.argv.slice(2).map((folder) => resolve(folder));
const [releasedEntries, currentEntries] = folders.map(entryPoints);
const program = ts.createProgram([...releasedEntries.values(), ...currentEntries.values()], {
  module: ts.ModuleKind.NodeNext,
  target: ts.ScriptTarget.ES2023,
  strict: true,
  types: ["node"],
  typeRoots: [join(folders[1], "node_modules/@types")],
});
const checker = program.getTypeChecker();
const text = (type) => checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation);

/** For each role, released type and current type: the breaks between the two. */
const compared = { [OUTPUT]: new Map(), [INPUT]: new Map() };

/** A class is used in many places, so its breaks are reported once, under its own name. */
const breaksOfClasses = new Set();

/** The file with the declarations of each entry point, by the name that programs import. */
function entryPoints(folder) {
  const { name, exports } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
  const typed = Object.entries(exports).filter(([, files]) => files.types);
  return new Map(typed.map(([path, files]) => [join(name, path), join(folder, files.types)]));
}

function isOurs(node) {
  return folders.some((folder) => node.getSourceFile().fileName.startsWith(`${folder}/dist/`));
}

/** An import that doesn't resolve would become `any`, which is compatible with everything. */
function* unresolvedImports() {
  for (const file of program.getSourceFiles().filter(isOurs)) {
    for (const { moduleSpecifier: name } of file.statements) {
      if (name && !checker.getSymbolAtLocation(name))
        yield `${file.fileName}: can't find ${name.text}`;
    }
  }
}

/** The types that an entry point exports, and those of the fields that it adds to other packages' interfaces. */
function exportedTypes(path) {
  const file = program.getSourceFile(path);
  if (!file) throw new Error(`${path} is missing`);
  const types = new Map();
  for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(file))) {
    const symbol =
      exported.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    if (symbol.flags & SymbolFlags.Type)
      types.set(`type ${exported.name}`, checker.getDeclaredTypeOfSymbol(symbol));
  }
  // This leaves out a class that is exported only as a type.
  for (const value of checker.getTypeOfSymbol(checker.getSymbolAtLocation(file)).getProperties()) {
    types.set(value.name, checker.getTypeOfSymbol(value));
  }
  const addFields = (node) => {
    if (!ts.isPropertySignature(node)) return ts.forEachChild(node, addFields);
    types.set(`${node.parent.name.text}.${node.name.text}`, checker.getTypeFromTypeNode(node.type));
  };
  file.statements.filter(ts.isModuleDeclaration).forEach(addFields);
  return types;
}

function* compareEntryPoint(name) {
  if (!currentEntries.has(name)) return yield `${name}: was removed`;
  const current = exportedTypes(currentEntries.get(name));
  for (const [key, type] of exportedTypes(releasedEntries.get(name))) {
    if (!current.has(key)) {
      yield `${name}: ${key}: was removed`;
      continue;
    }
    // The functions that use a type show its role. Its name alone must only keep one of the two.
    const roles = key.startsWith("type ") ? [OUTPUT, INPUT] : [OUTPUT];
    yield* at(
      `${name}: ${key}`,
      fewest(roles.map((role) => compare(type, current.get(key), role))),
    );
  }
}

const at = (place, breaks) => breaks.map((it) => place + it);
const fewest = (attempts) => attempts.reduce((best, it) => (it.length < best.length ? it : best));

/** Returns the breaks between two types. Each one begins with its place inside the type. */
function compare(released, current, role) {
  if (released === current) return [];
  if (!isOurClass(released) || released.symbol.name !== current.symbol?.name) {
    return compareOnce(released, current, role);
  }
  // Only the library makes instances of its classes, so an instance that a program passes in is a current one.
  for (const it of compareOnce(released, current, OUTPUT)) breaksOfClasses.add(text(released) + it);
  return [];
}

function isOurClass({ symbol }) {
  return symbol?.flags & SymbolFlags.Class && symbol.declarations.some(isOurs);
}

function compareOnce(released, current, role) {
  const known = compared[role].get(released) ?? new Map();
  compared[role].set(released, known);
  if (!known.has(current)) {
    known.set(current, []); // A type may contain itself.
    known.set(current, [...compareByKind(released, current, role)]);
  }
  return known.get(current);
}

function* compareByKind(released, current, role) {
  const both = (test) => test(released) && test(current);
  const changed = `: was ${text(released)}, and is ${text(current)}`;
  if (released.isUnion() || current.isUnion()) {
    yield* compareUnions(released, current, role);
  } else if (both((it) => it.isTypeParameter())) {
    const [before, now] = [released, current].map(
      (it) => it.getConstraint() ?? checker.getUnknownType(),
    );
    yield* compare(before, now, INPUT);
  } else if (both(isComputed)) {
    if (text(released) !== text(current)) yield changed;
  } else if (both(isForeignGeneric) && released.target === current.target) {
    const now = checker.getTypeArguments(current);
    for (const [index, type] of checker.getTypeArguments(released).entries())
      yield* compare(type, now[index], role);
  } else if (
    both((it) => it.flags & (TypeFlags.Object | TypeFlags.Intersection)) &&
    !both(isForeign)
  ) {
    yield* compareMembers(released, current, role);
    yield* compareSignatures(released, current, role, SignatureKind.Call);
    yield* compareSignatures(released, current, role, SignatureKind.Construct);
  } else {
    const [source, target] = role === OUTPUT ? [current, released] : [released, current];
    if (!checker.isTypeAssignableTo(source, target)) yield changed;
  }
}

/** Whether the type depends on a type parameter in such a way that it has no members yet. */
function isComputed(type) {
  return (
    type.flags & TypeFlags.Instantiable ||
    (type.objectFlags & ts.ObjectFlags.Mapped && !hasMembers(type))
  );
}

function hasMembers(type) {
  return type.getProperties().length > 0 || checker.getIndexInfosOfType(type).length > 0;
}

function isForeign(type) {
  return (
    checker.isTupleType(type) ||
    ((type.isClassOrInterface() || type.objectFlags & ts.ObjectFlags.Reference) &&
      !type.symbol.declarations.some(isOurs))
  );
}

function isForeignGeneric(type) {
  return type.objectFlags & ts.ObjectFlags.Reference && isForeign(type);
}

/** Every released case must stay. An output may gain only texts, such as a new reason of an error. */
function* compareUnions(released, current, role) {
  const [before, now] = [released, current].map((it) => (it.isUnion() ? it.types : [it]));
  for (const type of before) {
    const attempts = now.map((it) => compare(type, it, role));
    if (attempts.some((it) => it.length === 0)) continue;
    const namesake = now.findIndex((it) => text(it) === text(type));
    if (namesake >= 0) yield* attempts[namesake];
    else if (role === INPUT || type.flags !== TypeFlags.Undefined)
      yield `: has lost the case ${text(type)}`;
  }
  if (role === INPUT) return;
  for (const type of now.filter(
    (it) => !(it.isStringLiteral() && before.some((old) => old.isStringLiteral())),
  )) {
    const isKnown = before.some(
      (it) => text(it) === text(type) || compare(it, type, role).length === 0,
    );
    if (!isKnown) yield `: has the new case ${text(type)}`;
  }
}

/** The members that a program can name. The names of symbols, such as `Symbol.asyncDispose`, lose the compiler's number. */
function members(type) {
  const named = type
    .getProperties()
    .filter((it) => !it.name.startsWith("#") && it.name !== "prototype");
  return new Map(named.map((it) => [it.name.replace(/^__@(\w+)@\d+$/, "$1"), it]));
}

function* compareMembers(released, current, role) {
  const [before, now] = [members(released), members(current)];
  const isRequired = (member) => member !== undefined && !(member.flags & SymbolFlags.Optional);
  for (const [name, member] of before) {
    if (!now.has(name)) yield `.${name}: was removed`;
    else
      yield* at(
        `.${name}`,
        compare(checker.getTypeOfSymbol(member), checker.getTypeOfSymbol(now.get(name)), role),
      );
  }
  for (const [name, member] of now) {
    if (role === INPUT && isRequired(member) && !isRequired(before.get(name)))
      yield `.${name}: is required now`;
  }
  for (const { keyType, type } of checker.getIndexInfosOfType(released)) {
    const index = checker.getIndexInfosOfType(current).find((it) => it.keyType === keyType);
    yield* at(`[${text(keyType)}]`, index ? compare(type, index.type, role) : [": was removed"]);
  }
}

/** Each released overload needs a current one that serves its callers. */
function* compareSignatures(released, current, role, kind) {
  const [before, now] = [released, current].map((type) =>
    checker.getSignaturesOfType(type, kind).filter(isPublic),
  );
  for (const signature of before) {
    if (now.length === 0) yield ": can't be called any more";
    else yield* fewest(now.map((it) => [...compareSignature(signature, it, role)]));
  }
}

/** A constructor without a declaration is one that `stripInternal` has removed. */
function isPublic({ declaration }) {
  return (
    declaration &&
    !(ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.NonPublicAccessibilityModifier)
  );
}

function* compareSignature(released, current, role) {
  for (const [index, parameter] of released.parameters.entries()) {
    const now = current.parameters[index];
    const breaks =
      now &&
      compare(checker.getTypeOfSymbol(parameter), checker.getTypeOfSymbol(now), opposite(role));
    yield* at(`(${parameter.name})`, breaks ?? [": was removed"]);
  }
  if (role === OUTPUT && current.minArgumentCount > released.minArgumentCount)
    yield "(): needs more arguments";
  const result = released.getReturnType();
  if (role === INPUT || result.flags !== TypeFlags.Void)
    yield* at("()", compare(result, current.getReturnType(), role));
}

const breaks = [
  ...unresolvedImports(),
  ...[...releasedEntries.keys()].flatMap((name) => [...compareEntryPoint(name)]),
  ...breaksOfClasses,
];
for (const line of breaks) console.log(line);
process.exitCode = breaks.length > 0 ? 1 : 0;
