// Type-checks the dashboard's scripts against the OpenAPI description.

import assert from 'node:assert/strict';
import { readFileSync, readdirSync } from 'node:fs';
import { test } from 'node:test';
import { ROOT, tool } from './browser.js';

const [ts, openapi] = [tool('typescript'), tool('openapi-typescript')];
const PAGE = `${ROOT}node/server/dashboard/`;
const OPTIONS = {
  allowJs: true, checkJs: true, noEmit: true, strictNullChecks: true, noUnusedLocals: true, skipLibCheck: true, types: [],
  target: ts.ScriptTarget.ES2023, module: ts.ModuleKind.ESNext, moduleResolution: ts.ModuleResolutionKind.Bundler,
};
const description = () => JSON.parse(readFileSync(process.env.OPENAPI ?? `${ROOT}docs/openapi.json`));

/** Returns the type errors of the scripts whose paths start with `folder`. */
async function errors(api, options = OPTIONS, folder = PAGE) {
  const types = openapi.astToString(await openapi.default(api));
  const host = ts.createCompilerHost(options);
  host.readFile = (path) => (path === `${PAGE}api.d.ts` ? types : ts.sys.readFile(path));
  host.fileExists = (path) => host.readFile(path) !== undefined;
  const files = readdirSync(PAGE, { recursive: true }).filter((name) => /\.[jt]s$/.test(name)).map((name) => PAGE + name);
  const found = ts.getPreEmitDiagnostics(ts.createProgram(files, options, host));
  return ts.formatDiagnostics(found.filter(({ file }) => folder === PAGE || file?.fileName.startsWith(folder)), host);
}

test('the dashboard reads only fields that the API describes', async () => assert.equal(await errors(description()), ''));

test('the explorer passes the strict checks', async () => assert.equal(await errors(description(), { ...OPTIONS, strict: true }, `${PAGE}explorer/`), ''));

test('removing a response field causes a type error', async () => {
  const api = description();
  const taken = {
    LiveState: 'next_target_us', Operators: 'threshold', LiveMesh: 'leads', MeshLayout: 'sectors', Finding: 'remedy', PaidWork: 'carbon_ug',
    ProposalRow: 'is_tally_complete', ReleaseErrorRow: 'from_us', IntensityAnswer: 'hosts', BreakerRow: 'scope', SliRow: 'met',
    MemberRow: 'must_stay', ReviewRow: 'deadline', TrendSeries: 'unit', Readings: 'accelerators', Bill: 'owed_uftns', TimelineEntry: 'stage',
    Use: 'renewable_mj',
  };
  for (const [type, field] of Object.entries(taken)) delete api.components.schemas[type].properties[field];
  const found = await errors(api);
  for (const field of Object.values(taken)) assert.match(found, new RegExp(`Property '${field}' does not exist`));
});
