/** Repeats work at a fixed pace while the tab is visible. Two runs never overlap. */

export class Poll {
  /**
   * Why the last run failed, or null.
   * @type {unknown}
   */
  error = null;
  succeededAt = Date.now();
  #work;
  #everyMs;
  #signal;
  #report;
  #timer = 0;
  #last = Promise.resolve();
  #queued = false;

  /**
   * @param {() => unknown} work
   * @param {number} everyMs
   * @param {AbortSignal} signal
   * @param {() => void} report Runs after each run.
   */
  constructor(work, everyMs, signal, report) {
    this.#work = work;
    this.#everyMs = everyMs;
    this.#signal = signal;
    this.#report = report;
    document.addEventListener("visibilitychange", () => this.#tick(), { signal });
  }

  /** Resolves after a run that began no earlier than this call. */
  run() {
    if (!this.#queued) this.#last = this.#last.then(() => this.#once());
    this.#queued = true;
    return this.#last;
  }

  #tick() {
    if (!document.hidden) this.run();
  }

  async #once() {
    this.#queued = false;
    clearTimeout(this.#timer);
    if (this.#signal.aborted) return;
    try {
      await this.#work();
      this.error = null;
      this.succeededAt = Date.now();
    } catch (error) {
      this.error = error;
    }
    if (this.#signal.aborted) return;
    this.#timer = setTimeout(() => this.#tick(), this.#everyMs);
    this.#report();
  }
}
