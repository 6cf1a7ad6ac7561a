// For the comments of the scripts. `api` is made from docs/openapi.json, by tests/page/types.test.js.

type Api = import('./api').components['schemas'];

/** The paths that the page reads, and what each answers. */
type Paths = import('./api').paths;
type Answer<P extends keyof Paths> =
  Paths[P] extends { get: { responses: { 200: { content: { 'application/json': infer T } } } } } ? T : never;

/** Of `mesh30k dashboard`; without the token there are no keys. */
interface Signer { node: string; keys: { name: string; is_operator: boolean }[] }
interface Outcome { said: string; file: string | null; council: string | null }

interface World { width: number; height: number; countries: Record<string, { middle: number[]; dots: number[] }> }
