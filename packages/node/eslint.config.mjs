// For all JavaScript and TypeScript in the repository. .ci/javascript runs it.
import js from '@eslint/js';
import globals from 'globals';
import typescript from 'typescript-eslint';

export default [
  js.configs.recommended,
  { languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  ...typescript.configs.recommendedTypeChecked.map((config) => ({ ...config, files: ['**/*.ts'] })),
  { files: ['**/*.ts'], languageOptions: { parserOptions: { projectService: true, tsconfigRootDir: import.meta.dirname } } },
  // The samples' libraries are installed only for their own tests, which check their types.
  { ...typescript.configs.disableTypeChecked, files: ['**/samples/**/*.ts'] },
  // The dashboard serves these files as one classic script.
  { files: ['**/dashboard/src/*.js'], languageOptions: { sourceType: 'script' } },
  { files: ['**/samples/**/*.test.js'], languageOptions: { globals: globals.jest } },
];
