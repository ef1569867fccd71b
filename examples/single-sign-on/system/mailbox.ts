/** A mock mail server that displays messages instead of delivering them. */

import { createServer } from "node:http";
import { json } from "node:stream/consumers";

interface Mail {
  readonly to: string;
  readonly text: string;
}

export class Mailbox {
  readonly mails: Mail[] = [];

  /** Listens on a port until the process ends. */
  constructor(port: number) {
    const server = createServer((request, response) => {
      void json(request).then((mail) => {
        const { to, text } = mail as Mail;
        this.mails.push({ to, text });
        console.log(`Mail to ${to}: ${text}`);
        response.end();
      });
    });
    server.listen(port, "127.0.0.1").unref();
  }
}
