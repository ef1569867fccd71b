import client from "../../packages/typescript/eslint.config.js";

/** Applies the client library's lint rules to this example. */
export default [
  ...client,
  {
    files: ["**/*.ts"],
    languageOptions: {
      parserOptions: { projectService: true, tsconfigRootDir: import.meta.dirname },
    },
  },
];
