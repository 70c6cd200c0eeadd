// The helper for Jest. jest.d.cts documents it.
"use strict";

const { registerServer } = require("./hooks.cjs");

function useTercet(...args) {
  // @ts-expect-error Jest provides this module itself.
  return registerServer(require("@jest/globals"), args);
}

module.exports = { useTercet };
