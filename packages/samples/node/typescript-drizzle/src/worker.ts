import { app } from './database.js';
import './returns.js';
import './tasks.js';

void app.work({ processes: 1, capacity: 8 });
