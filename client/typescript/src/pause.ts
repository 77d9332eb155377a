/** Whether the application has paused a consumer. */
export class Pause {
  /** It is set during a pause, and resolves at its end. */
  ended?: Promise<void>;
  #resolve?: () => void;
  #endedAt = -Infinity;

  begin(): void {
    this.ended ??= new Promise((resolve) => (this.#resolve = resolve));
  }

  end(): void {
    if (!this.ended) return;
    this.#resolve?.();
    this.ended = undefined;
    this.#endedAt = performance.now();
  }

  /** Reports whether the consumer was paused at any moment since a time from `performance.now`. */
  happenedSince(time: number): boolean {
    return this.ended !== undefined || this.#endedAt > time;
  }
}
