// Types of the explorer's pages.

/** An integer of the API. `get` returns a bigint if a number cannot hold it. */
type Integer = number | bigint;
/** What may stand in an element. Strings become text, and falsy values are skipped. */
type Child = Node | string | false | null | undefined;

/** What a link names: `#KIND[/ID][?QUERY]`. */
interface Place { kind: string; id: string; query: URLSearchParams }
/** A place, and the node's time in ms. The browser's clock may be wrong. */
interface Visit extends Place { now: number }

/** A loaded page. */
interface View {
  title: string;
  /** Stands beside the title. */
  beside?: Child[];
  body: Child[];
  /** The page never changes, so it is not loaded again. */
  isFinal?: boolean;
  /** The link to open instead of this page. */
  redirect?: string;
}
