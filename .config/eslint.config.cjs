// For the live map and its test. `scripts/setup test` installs the packages.
const tool = require("node:module").createRequire(`${__dirname}/../target/tools/node/`);
const { browser, node } = tool("globals");

module.exports = [
  { ignores: ["**/*.min.js"] },
  tool("@eslint/js").configs.recommended,
  { languageOptions: { globals: { ...browser, dagre: "readonly" } } },
  { files: ["**/tests/**"], languageOptions: { sourceType: "commonjs", globals: node } },
];
