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

// behind tells how much WAL a node cannot read yet.
export function behind(node, { follow, nodes }) {
  if (!node.readable_lsn) return 'no pages yet';
  const end = Math.max(lsn(follow.primary_lsn), ...nodes.map((n) => n.durable_lsn ?? 0));
  return end > node.readable_lsn ? `${size(end - node.readable_lsn)} behind` : 'up to date';
}

// streamsFromPrimary reports whether a node takes WAL from the primary itself. One that is fed streams even without a primary.
export const streamsFromPrimary = (node, { feeders = {} }) => isUp(node) && !Object.hasOwn(feeders, node.name)
  && ['streaming', 'catching up', 'importing'].includes(node.follow_state);

// isFollowed reports whether any node does. The status has the details of only the node that was asked.
export const isFollowed = (status) => status.nodes.some((node) => streamsFromPrimary(node, status));
