import { EDITION, subscribe } from '../../lib/newsletter.js';

export async function POST() {
  await subscribe.enqueue({ edition: EDITION });
  return new Response(null, { status: 201 });
}
