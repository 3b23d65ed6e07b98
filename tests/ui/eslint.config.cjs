const MARKUP = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];

module.exports = [
  require("@eslint/js").configs.recommended,
  {
    rules: {
      "no-undef": "off", // tsc checks names, and knows the browser's
      "no-eval": "error",
      "no-var": "error",
      "prefer-const": "error",
      eqeqeq: ["error", "smart"],
      "max-lines": ["error", 400],
      "no-restricted-properties": [
        "error",
        ...MARKUP.map((property) => ({ property, message: "Use lib/dom.js, so that text stays text." })),
      ],
      "no-restricted-syntax": [
        "error",
        {
          selector: "Literal[value=/^\\x2f(v1|ui)\\x2f/], TemplateElement[value.raw=/^\\x2f(v1|ui)\\x2f/]",
          message: "Use a relative address, so that the UI works under a sub-path.",
        },
      ],
    },
  },
];
