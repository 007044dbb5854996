// Prints the public names of the compiled Node package in a folder: exports, members, options and their choices.
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';

const require = createRequire(new URL('../../node/', import.meta.url));
const ts = require('typescript');
const text = (node) => node?.getText().replace(/\s+/g, ' ') ?? '';
const isPrivate = (member) => text(member.name).startsWith('#') || ts.getCombinedModifierFlags(member) & ts.ModifierFlags.Private;
const isChoice = (type) => ts.isLiteralTypeNode(type) && ts.isStringLiteral(type.literal) && ts.isUnionTypeNode(type.parent);

/** Prints a name, and the members and choices that its declaration has. */
function print(path, node) {
  console.log(path);
  const visit = (child) => {
    if (ts.isClassElement(child) || ts.isTypeElement(child)) {
      if (!isPrivate(child)) print(child.name ? `${path}.${text(child.name)}` : path, child);
    } else if (isChoice(child)) {
      console.log(`${path} = ${text(child)}`);
    } else if (text(child.typeName) !== 'Omit' && !ts.isHeritageClause(child)) {
      ts.forEachChild(child, visit);
    }
  };
  ts.forEachChild(node, visit);
}

const folder = process.argv[2];
const manifest = JSON.parse(readFileSync(join(folder, 'package.json')));
for (const command of Object.keys(manifest.bin)) console.log(`npx ${command}`);

const entry = join(folder, manifest.main);
for (const name of Object.keys(require(entry))) console.log(`${name} is a value`);

const declarations = entry.replace(/\.js$/, '.d.ts');
const program = ts.createProgram([declarations], { module: ts.ModuleKind.NodeNext, noLib: true, types: [] });
const checker = program.getTypeChecker();
for (const symbol of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(declarations)))) {
  const target = symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
  for (const node of target.declarations) print(symbol.name, node);
}
