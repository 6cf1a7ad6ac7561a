// Shows the explorer's pages inside the dashboard, with the names of its members and keys.

import { accountName, isMembershipClosed, loadMembers, nodeName, nowMs, ownAccounts } from '../directory.js';
import { poll } from '../poll.js';
import { onRoute, route, setHeading } from '../router.js';
import { at } from '../text.js';
import { loadPage, loading, placeOf, showPage } from './pages.js';
import { knownNames } from './widgets.js';

const POLL_MS = 3000;

knownNames.node = nodeName;
knownNames.account = (account) => {
  const key = isMembershipClosed() ? undefined : ownAccounts().find((own) => own.account === account);
  const name = key?.name ?? accountName(account);
  return name === account ? undefined : name;
};

let isFinal = false;

onRoute(() => {
  if (route.view !== 'record') return;
  const place = placeOf(location.hash);
  isFinal = false;
  showPage(at('record-view'), place, loading(place));
});

poll(['record'], () => (isFinal ? Infinity : POLL_MS), async (isCurrent) => {
  const place = placeOf(location.hash);
  await loadMembers();
  const view = await loadPage({ ...place, now: nowMs() });
  if (!isCurrent()) return;
  isFinal = view.isFinal ?? false;
  showPage(at('record-view'), place, view);
  setHeading(view.title);
});
