// Esker needs no setting.
export default {
  output: process.env.NEXT_OUTPUT,
  // Next.js would ask the npm registry for newer versions.
  experimental: { agentUpgrade: false },
};
