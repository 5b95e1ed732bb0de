import type { Loss } from "./errors.js";

interface WireLoss {
  reason: string;
  detail?: string;
}
type GrantLost = WireLoss & { grant: { token: string } };

export interface SessionEvent {
  revision: string;
  attached?: { grants: { token: string }[]; forced: GrantLost[] };
  ended?: WireLoss;
  grant_lost?: GrantLost;
}

/** A grant as its session tracks it. It was made at or before `revision`. */
export interface Holding {
  token: string;
  revision: bigint;
  lose(loss: Loss): void;
}

export function decodeLoss({ reason, detail = "" }: WireLoss): Loss {
  return { reason: reason.replace("LOSS_REASON_", "").toLowerCase() as Loss["reason"], detail };
}

/** Passes a session's events to its grants. The news of a loss may arrive before the grant itself. */
export class Holdings {
  readonly #held = new Set<Holding>();
  readonly #early = new Map<string, Loss>();
  #listed = { revision: 0n, tokens: new Set<string>() };

  add(holding: Holding): void {
    this.#held.add(holding);
    const loss = this.#early.get(holding.token);
    if (loss) holding.lose(loss);
    this.#checkListed(holding);
  }

  delete(holding: Holding): void {
    this.#held.delete(holding);
  }

  /** Call it while no request is in flight. */
  forgetLosses(): void {
    this.#early.clear();
  }

  loseAll(loss: Loss): void {
    for (const holding of this.#held) holding.lose(loss);
  }

  apply({ revision, attached, grant_lost }: SessionEvent): void {
    // These come first because they have the reason, which the list of grants lacks.
    for (const lost of grant_lost ? [grant_lost] : (attached?.forced ?? [])) {
      this.#early.set(lost.grant.token, decodeLoss(lost));
      for (const holding of this.#held) if (holding.token === lost.grant.token) holding.lose(decodeLoss(lost));
    }
    if (!attached || BigInt(revision) < this.#listed.revision) return;
    this.#listed = { revision: BigInt(revision), tokens: new Set(attached.grants.map((it) => it.token)) };
    for (const holding of this.#held) this.#checkListed(holding);
  }

  #checkListed(holding: Holding): void {
    const { revision, tokens } = this.#listed;
    if (holding.revision <= revision && !tokens.has(holding.token)) holding.lose({ reason: "key_deleted", detail: "" });
  }
}
