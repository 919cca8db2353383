// Loads games for lists and thumbnails. A node starts a program to read each game, so only one game is loaded at a time.

import { read } from "./api.js";
import { board } from "./boards.js";
import { appearanceOf, describeGame } from "./game_facts.js";

const RETRY_DELAY_MS = 1_500;
/** Each attempt waits several seconds on the node, so these attempts outlast the time limit of the program. */
const MAX_ATTEMPTS = 20;
/** The final position, and the position before it, which holds the last move. */
const PREVIEW_POSITIONS = 2;

let lastTask = Promise.resolve();

/** Run an asynchronous task after all earlier tasks have ended. */
export function runInTurn(task) {
  const result = lastTask.then(task);
  lastTask = result.catch(() => {});
  return result;
}

/** Fetch a game or only its end. Retry while the node is still reading the game and `isWanted` returns true. */
export async function readGame(file, gameNumber, { isWanted, onlyEnd }) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await read(`games/${file}?number=${gameNumber}${onlyEnd ? `&last=${PREVIEW_POSITIONS}` : ""}`);
    } catch (error) {
      if (error.code !== "saturated" || attempt === MAX_ATTEMPTS || !isWanted()) throw error;
      await new Promise((resolve) => { setTimeout(resolve, RETRY_DELAY_MS); });
    }
  }
}

/** Draw the final position of a game without coordinates. */
export const thumbnail = (game) =>
  board(game.positions.at(-1), { appearance: appearanceOf(game.positions), label: `Final position: ${describeGame(game)}`, lastMove: game.positions.at(-2)?.move, isThumbnail: true });
