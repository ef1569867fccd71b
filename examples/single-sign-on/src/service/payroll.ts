/** The payroll service, which requires a second factor once per login. */

import { html } from "../web/html.js";
import { serve } from "./service.js";

serve({
  title: "Payroll",
  acr: "two-factors",
  page: (person) => html`<p>Hello ${person}, you have earned 4,200.</p>`,
});
