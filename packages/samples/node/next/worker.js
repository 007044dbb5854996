import { app } from './lib/database.js';
import './lib/newsletter.js';
import './lib/returns.js';
import './lib/tasks.js';

await app.work({ capacity: 8 });
