import { transaction } from '../../../lib/database.js';
import { placeOrder } from '../../../lib/tasks.js';

export async function POST(request, { params }) {
  const { id } = await params;
  const rollsBack = request.nextUrl.searchParams.has('rollback');
  await transaction((client) => placeOrder(client, Number(id)), rollsBack ? 'ROLLBACK' : 'COMMIT');
  return new Response(null, { status: rollsBack ? 409 : 201 });
}
