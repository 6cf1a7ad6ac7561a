// Lints the explorer, its tests and the example client with ESLint's recommended rules. Add new scripts to the lists.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ROOT, tool } from './browser.js';

const PAGE_SCRIPTS = ['node/server/dashboard/explorer/*.js'];
const NODE_SCRIPTS = ['cli/examples/pay/*.js'];
const TESTS = ['explorer.test.js', 'launched.js', 'lint.test.js'].map((name) => `tests/page/${name}`);

test('ESLint finds nothing', async () => {
  const { ESLint } = tool('eslint');
  const { browser, node } = tool('globals');
  const eslint = new ESLint({
    cwd: ROOT,
    overrideConfigFile: true,
    overrideConfig: [
      tool('@eslint/js').configs.recommended,
      { files: PAGE_SCRIPTS, languageOptions: { globals: browser } },
      { files: NODE_SCRIPTS, languageOptions: { globals: node } },
      // A test also has functions that run in the browser.
      { files: TESTS, languageOptions: { globals: { ...node, ...browser } } },
    ],
  });
  const formatter = await eslint.loadFormatter();
  assert.equal(await formatter.format(await eslint.lintFiles([...PAGE_SCRIPTS, ...NODE_SCRIPTS, ...TESTS])), '');
});
