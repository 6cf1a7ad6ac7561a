// Login form, and the buttons to log in and out.

import { isLoggedIn, logOut, request, session, setToken } from './client.js';
import { navigate, route } from './router.js';
import { at, say, sentence } from './text.js';

/** Returns true if a page cannot be shown without a login. */
export const isLocked = (page) => session.isLocked || (['tasks', 'plans', 'events'].includes(page) && !isLoggedIn());

function show() {
  at('log-in').hidden = session.hasToken || session.isLocked;
  at('log-out').hidden = !session.hasToken;
  document.body.toggleAttribute('data-locked', session.isLocked);
  say(at('login-said'), session.hasToken && session.isRefused ? 'The saved token is no longer valid.' : '');
}

session.onChange = () => {
  show();
  navigate();
};
show();

at('log-out').addEventListener('click', logOut);
at('login').addEventListener('submit', async (event) => {
  event.preventDefault();
  // Accept the whole URL as well as the bare token.
  const token = at('login-token').value.trim().replace(/^.*token=/, '');
  try {
    if (!/^[!-~]+$/.test(token)) throw new Error('a token has no spaces or special characters; copy it again');
    await request('/v1/tasks?limit=0', {}, token);
    if (route.page === 'login') history.replaceState(null, '', '#/');
    setToken(token);
  } catch (error) {
    say(at('login-said'), error.status === 401 ? 'This node does not accept the token. Run the command again on its machine.' : sentence(error.message));
  }
});
