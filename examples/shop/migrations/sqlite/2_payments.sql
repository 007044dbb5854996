CREATE TABLE payments (order_id INTEGER NOT NULL, receipt TEXT NOT NULL);
