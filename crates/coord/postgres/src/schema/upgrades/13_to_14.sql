
-- Version 14 only has other functions.
