import eslint from '@eslint/js';
import { defineConfig } from 'eslint/config';
import typescript from 'typescript-eslint';

export default defineConfig(
    { ignores: ['dist', 'node_modules', 'src/generated'] },
    eslint.configs.recommended,
    {
        files: ['src/**/*.ts'],
        extends: [typescript.configs.strictTypeChecked, typescript.configs.stylisticTypeChecked],
        languageOptions: { parserOptions: { project: 'tsconfig.json', tsconfigRootDir: import.meta.dirname } },
    },
    {
        files: ['**/*.js'],
        languageOptions: {
            globals: Object.fromEntries(
                'AbortController AbortSignal Buffer URL console window performance fetch process setTimeout'.split(' ').map((name) => [name, 'readonly']),
            ),
        },
    },
);
