// Runs in a hidden frame of another page of the lake. It hands that page the sessions of this origin, or ends them.

import { partners, urlOf } from "./links.js";
import { endHere, storedSessions } from "./tokens.js";

window.onmessage = async ({ origin, data, ports: [port] }) => {
  if (!(await partners()).some((link) => urlOf(link).origin === origin)) return;
  port.postMessage(data ? await endHere(data) : storedSessions());
};
