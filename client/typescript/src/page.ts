// The life cycle of a page in a browser.
//
// A browser keeps a page that the user has left, for the back button. The page's scripts stop, but its requests stay
// open. With HTTP/1.1, six such pages would hold all connections to the site, and the next link would hang. So streams
// end when the page is left, and resume at their positions if the user returns.

class Page {
  #visit = new AbortController();
  #leftAt?: number;
  #awayMs = 0;

  constructor() {
    globalThis.addEventListener?.("pagehide", () => this.#leave());
    globalThis.addEventListener?.("pageshow", () => this.#revisit());
  }

  /** It is aborted when the user leaves the page. Each visit has its own signal. */
  get left(): AbortSignal {
    return this.#visit.signal;
  }

  /** Resolves when the user next returns to the page. */
  nextVisit(): Promise<unknown> {
    return new Promise((resolve) => addEventListener("pageshow", resolve, {once: true}));
  }

  /** Returns a time in milliseconds that stands still while the user is away, so that no call gives up meanwhile. */
  now(): number {
    return (this.#leftAt ?? performance.now()) - this.#awayMs;
  }

  #leave(): void {
    this.#leftAt ??= performance.now();
    this.#visit.abort();
  }

  #revisit(): void {
    if (this.#leftAt === undefined) return; // the first visit has this event, too

    this.#awayMs += performance.now() - this.#leftAt;
    this.#leftAt = undefined;
    this.#visit = new AbortController();
  }
}

/** The page that the program runs in. Outside of a browser, it is never left. */
export const page = new Page();
