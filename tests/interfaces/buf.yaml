# The strictest rules: besides the bytes and the JSON, code that was generated from the files must keep its names.
version: v2
breaking:
  use: [FILE]
