/** The tenant that the examples of the manual speak of. */

import { connect } from "../../src/index.js";

const client = await connect({ endpoints: [process.env["ADDRESS"] ?? ""] });

export const tenant = client.tenant("default").strict();
