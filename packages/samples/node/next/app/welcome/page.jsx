// Pages and server actions get other copies of the modules than route handlers do.
import { EDITION, subscribe } from '../../lib/newsletter.js';

export const dynamic = 'force-dynamic';

export default async function Welcome() {
  const job = await subscribe.enqueue({ edition: EDITION });
  return <p>Your subscription is job {job.id}.</p>;
}
