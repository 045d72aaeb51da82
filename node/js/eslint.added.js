/** Rules of `scripts/lint.sh`, for files anywhere in the repository. They are here because this package has ESLint. */

import eslint from '@eslint/js';
import { defineConfig } from 'eslint/config';
import globals from 'globals';
import typescript from 'typescript-eslint';

export default defineConfig(
    eslint.configs.recommended,
    { languageOptions: { globals: { ...globals.browser, ...globals.node } }, rules: { 'no-redeclare': ['error', { builtinGlobals: false }] } },
    { files: ['zombienet/**/*.js'], languageOptions: { sourceType: 'commonjs' } },
    { files: ['**/*.{ts,tsx}'], extends: [typescript.configs.strict] },
);
