/** A refusal with the fields of the provider's own errors: the client gets an OAuth error, and no server error. */
export class ProtocolError extends Error {
  override readonly name = "ProtocolError";
  readonly error: string;
  readonly error_description: string;
  readonly status = 400;
  readonly statusCode = 400;
  readonly expose = true;
  readonly allow_redirect = true;

  constructor(error: string, description: string, cause?: unknown) {
    super(error, { cause });
    this.error = error;
    this.error_description = description;
  }
}
