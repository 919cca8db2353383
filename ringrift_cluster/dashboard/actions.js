// Runs the actions that change the cluster.

import { waitForLastWrite } from "./api.js";
import { invalidateCaches } from "./polling.js";

/**
 * Run `send`, and reload all data on display. Returns the result of `send`, or throws its error.
 *
 * The data is also reloaded after an error, because a request without a response may have taken effect.
 */
export async function runAction(send) {
  try {
    const result = await send();
    await waitForLastWrite();
    return result;
  } finally {
    invalidateCaches();
    dispatchEvent(new Event("poll"));
  }
}
