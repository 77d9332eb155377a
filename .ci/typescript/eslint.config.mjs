// The script check runs ESLint with this file, in the root of the repository.

import javascript from "@eslint/js";
import {defineConfig} from "eslint/config";
import globals from "globals";
import typescript from "typescript-eslint";

export default defineConfig(
    {rules: {"max-len": ["error", 120]}},
    {
      files: ["**/*.js", "**/*.mjs"],
      extends: [javascript.configs.recommended],
      languageOptions: {globals: {...globals.browser, ...globals.nodeBuiltin}},
      rules: {"no-unused-vars": ["error", {ignoreRestSiblings: true}], "preserve-caught-error": "off"},
    },
    {
      files: ["**/*.ts", "**/*.mts"],
      extends: [typescript.configs.recommended],
    },
    {
      // Other files import the installed package, so their types are known only in their tests.
      files: ["client/typescript/src/**/*.ts"],
      extends: [typescript.configs.recommendedTypeChecked],
      languageOptions: {parserOptions: {projectService: true}},
    },
);
