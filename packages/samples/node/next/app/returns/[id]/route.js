import { takeBack } from '../../../lib/returns.js';

export async function POST(_request, { params }) {
  const { id } = await params;
  await takeBack.enqueue(Number(id));
  return new Response(null, { status: 201 });
}
