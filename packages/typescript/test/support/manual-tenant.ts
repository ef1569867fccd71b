/** The `tenant` that the manual's examples use. */

import { connect } from "../../src/index.js";

const client = await connect({ endpoints: [process.env["ADDRESS"] ?? ""] });

export const tenant = client.tenant("default").strict();
