import type { Loss } from "./errors.js";

interface WireLoss {
  reason: string;
  detail?: string;
}
type GrantLost = WireLoss & { grant: { token: string } };
type StepDown = { token: string; within_ms?: string };

export interface WireGrant {
  lock: string;
  owner: string;
  token: string;
}

export interface SessionEvent {
  revision: string;
  attached?: { grants: WireGrant[]; forced: GrantLost[]; step_downs?: StepDown[] };
  ended?: WireLoss;
  grant_lost?: GrantLost;
  step_down?: StepDown;
  slot_granted?: WireGrant;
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

/** Passes a session's events to its grants. They may arrive before the grant itself. */
export class Holdings {
  /** The session's members of slots, by owner. Each gets its grants in the order of tokens, possibly again. */
  readonly members = new Map<string, (grant: WireGrant, revision: bigint) => void>();
  readonly #held = new Set<Holding>();
  readonly #early = new Map<string, Loss>();
  readonly #leaders = new Map<string, () => void>();
  readonly #earlyStepDowns = new Set<string>();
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

  /** Calls `callback` when a leader is asked to step down, which may be now. Returns a function that unsubscribes. */
  onStepDown(token: string, callback: () => void): () => void {
    if (this.#earlyStepDowns.has(token)) callback();
    this.#leaders.set(token, callback);
    return () => this.#leaders.delete(token);
  }

  /** Call it while no request is in flight. */
  forgetEarly(): void {
    this.#early.clear();
    this.#earlyStepDowns.clear();
  }

  loseAll(loss: Loss): void {
    for (const holding of this.#held) holding.lose(loss);
  }

  apply(event: SessionEvent): void {
    const { revision, attached, step_down, slot_granted } = event;
    this.#applyLosses(event);
    const granted = slot_granted ? [slot_granted] : (attached?.grants ?? []);
    for (const grant of granted.sort((a, b) => Number(BigInt(a.token) - BigInt(b.token)))) {
      this.members.get(grant.owner)?.(grant, BigInt(revision));
    }
    for (const { token, within_ms } of step_down ? [step_down] : (attached?.step_downs ?? [])) {
      const leader = this.#leaders.get(token);
      if (leader) leader();
      // A slot's request has no deadline, and cannot overtake its grant.
      else if (within_ms !== undefined) this.#earlyStepDowns.add(token);
    }
  }

  #applyLosses({ revision, attached, grant_lost }: SessionEvent): void {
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
