// Lets a dialog wait for a call that takes long, and say how far it has come.

import { ApiError, messageOf, needsLogin } from "./api.js";
import { Stopped } from "./widgets/dialog.js";

const PAUSE_MS = 1000;
const GATEWAY_TIMEOUT = 504;

/**
 * @template {object} Response
 * @param {(left: AbortSignal) => Promise<Response>} send Must be safe to repeat.
 * @param {() => Promise<string>} stage Is polled for the dialog's `progress`.
 * @param {(text: string) => void} progress
 * @returns {Promise<Response | undefined>} `undefined` if the user has closed the dialog.
 */
export async function waitWithProgress(send, stage, progress) {
  const left = new AbortController();
  const outcome = repeatIfCut(() => send(left.signal));
  try {
    for (;;) {
      const response = await Promise.race([outcome, pause()]);
      if (response) return response;
      progress(await stage().catch(failedPoll));
    }
  } catch (error) {
    if (error instanceof Stopped) return undefined;
    throw error;
  } finally {
    // A browser has few connections to a member, and the polls need them.
    left.abort();
  }
}

/** A proxy may cut a long wait. @type {<Response>(send: () => Promise<Response>) => Promise<Response>} */
const repeatIfCut = async (send) => {
  for (;;) {
    try {
      return await send();
    } catch (error) {
      const isCut = error instanceof ApiError && error.status === GATEWAY_TIMEOUT && error.code === undefined;
      if (!isCut) throw error;
      await pause();
    }
  }
};

/** It does not end the wait. @type {(error: unknown) => string} */
const failedPoll = (error) => {
  if (needsLogin(error)) throw error;
  return messageOf(error);
};

/** @type {() => Promise<void>} */
const pause = () => new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
