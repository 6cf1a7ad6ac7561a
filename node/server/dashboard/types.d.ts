// Types for the scripts' JSDoc annotations. tests/page/types.test.js generates `api` from docs/openapi.json.

type Api = import('./api').components['schemas'];

/** The API routes and their response types. */
type Paths = import('./api').paths;
type Answer<P extends keyof Paths, Method extends string = 'get'> =
  Paths[P] extends Record<Method, { responses: { 200: { content: { 'application/json': infer T } } } }> ? T : never;
type Posted<P extends keyof Paths> =
  Paths[P] extends { post: { requestBody: { content: { 'application/json': infer T } } } } ? T : {};

/** Signer of `mesh30k dashboard`. `keys` is empty without a valid token. */
interface Signer { node: string; keys: { name: string; account: string; is_operator: boolean }[] }
interface Outcome { said: string; file: string | null }

interface World { width: number; height: number; countries: Record<string, { middle: number[]; dots: number[] }> }
