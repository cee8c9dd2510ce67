// The words for a node of "everpage status", which all parts of the Overview share.
import { lsn, size } from './dom.js';

export const isUp = (node) => node.condition === 'up';

export const byName = (nodes) => nodes.toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));

export function roleOf(node) {
  if (node.leader) return 'leader';
  return node.voter ? 'voter' : 'member';
}

export function stateOf(node) {
  if (!isUp(node)) return node.condition;
  return node.state === 'active' ? node.follow_state || 'up' : node.state;
}

// healthOf returns the state for a node's sign.
export function healthOf(node) {
  const ofNode = (d) => d.failure?.fault && d.failure.check !== 'primary';
  if (!isUp(node) || node.follow_state === 'stopped' || node.health?.duties?.some(ofNode)) return 'bad';
  return stateOf(node) === 'streaming' ? 'good' : 'wait';
}

// behind tells how much WAL a node cannot read yet.
export function behind(node, { follow, nodes }) {
  if (!node.readable_lsn) return 'no pages yet';
  const end = Math.max(lsn(follow.primary_lsn), ...nodes.map((n) => n.durable_lsn ?? 0));
  const bytes = end - node.readable_lsn;
  if (bytes <= 0) return 'up to date';
  return `${bytes < 10240 ? `${Math.ceil(bytes / 1024)} kB` : size(bytes)} behind`;
}

// streamsFromPrimary reports whether a node takes WAL from the primary itself. One that is fed streams even without a primary.
export const streamsFromPrimary = (node, { feeders = {} }) => isUp(node) && !Object.hasOwn(feeders, node.name)
  && ['streaming', 'catching up', 'importing'].includes(node.follow_state);

// isFollowed reports whether any node does. The status has the details of only the node that was asked.
export const isFollowed = (status) => status.nodes.some((node) => streamsFromPrimary(node, status));

export const hasQuorum = ({ nodes }) => nodes.filter((n) => n.voter && isUp(n)).length * 2 > nodes.filter((n) => n.voter).length;

// isPaused reports whether the nodes cannot confirm the lock of "everpage primary", which then pauses its server.
export const isPaused = (status) => Boolean(status.managed_primary?.holder) && !hasQuorum(status);

// failingDuties returns the duties of all nodes whose last attempt has failed.
export const failingDuties = ({ nodes }) => nodes.flatMap((n) => n.health?.duties ?? []).filter((d) => d.failure);

export const commitsWait = (status) => failingDuties(status).some((d) => d.name === 'commits');
