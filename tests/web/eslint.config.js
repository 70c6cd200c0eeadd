import js from "@eslint/js";

export default [
  js.configs.recommended,
  {
    rules: {
      // The type check reports undefined names.
      "no-undef": "off",
      eqeqeq: "error",
      "no-unused-vars": ["error", { argsIgnorePattern: "^_" }],
      "no-var": "error",
      "prefer-const": "error",
      "no-restricted-syntax": [
        "error",
        {
          selector: "MemberExpression[property.name=/^(innerHTML|outerHTML|insertAdjacentHTML)$/]",
          message: "Text is never parsed as markup.",
        },
      ],
    },
  },
];
