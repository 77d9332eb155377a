// The script check runs ESLint with this file, in the root of the repository.

import typescript from "typescript-eslint";

export default typescript.config(
    {
      files: ["**/*.ts", "**/*.mts"],
      extends: [typescript.configs.recommended],
      rules: {"max-len": ["error", 120]},
    },
    {
      // Other files import the installed package, so their types are known only in their tests.
      files: ["client/typescript/src/**/*.ts"],
      extends: [typescript.configs.recommendedTypeChecked],
      languageOptions: {parserOptions: {projectService: true}},
    },
);
