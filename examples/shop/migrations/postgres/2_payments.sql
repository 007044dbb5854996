CREATE TABLE payments (order_id bigint NOT NULL, receipt text NOT NULL);
