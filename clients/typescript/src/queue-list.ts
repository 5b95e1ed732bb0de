// A take claims from its queues in the order in which it names them, so a busy first queue would starve the others.
// If a worker for [a, b, c] gets a job of b, its next take names [c, a, b].
// The rule: the queue of the last job, and all before it, move to the end. Moving only the first queue would favor a
// busy queue that follows many empty ones.

import { requireArray, requireBoolean } from "./arguments.js";
import { invalid } from "./errors.js";

// The cluster's limit for one take.
const QUEUES_MAX = 100;

/** The queues of a worker, in the order of its next take. */
export class QueueList {
  #names: readonly string[];
  readonly #inOrder: boolean;
  /** The names in quotes. It does not change with the turns. */
  readonly label: string;

  constructor(names: readonly string[], inOrder = false) {
    this.#names = names;
    this.#inOrder = inOrder;
    this.label = names.map((name) => JSON.stringify(name)).join(", ");
  }

  /** Drops repeated names, and throws unless 1 to 100 remain. */
  static checked(queues: readonly string[], inOrder: boolean): QueueList {
    requireArray("the queues", queues);
    requireBoolean("inOrder", inOrder);
    const names = [...new Set(queues)];
    if (names.some((name) => typeof name !== "string" || name === "")) {
      throw invalid("each queue must be given by its name, which must not be empty");
    }
    if (names.length === 0 || names.length > QUEUES_MAX) {
      throw invalid(`a worker needs 1 to 100 queues, but got ${names.length}`);
    }
    return new QueueList(names, inOrder);
  }

  get names(): readonly string[] {
    return this.#names;
  }

  /** Notes the queue of the last job of a take. */
  endTurn(queue: string): void {
    if (this.#inOrder) return;
    const next = this.#names.indexOf(queue) + 1;
    this.#names = [...this.#names.slice(next), ...this.#names.slice(0, next)];
  }
}
