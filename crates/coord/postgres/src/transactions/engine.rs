//! The engine's calls for transactions.

use std::any::Any;

use esker_coord_api::{
    BoxFuture, Engine as _, EngineEffects, EngineTransaction, ForeignTransaction, Result, TransactionEngine,
};
use esker_db_postgres::OpenTransaction;

use crate::{
    PostgresEngine,
    transactions::{joined::JoinedTransaction, transaction::PostgresTransaction},
};

impl TransactionEngine for PostgresEngine {
    fn begin(&self) -> BoxFuture<'_, Result<Box<dyn EngineTransaction>>> {
        self.run(move |database| async move {
            let transaction: Box<dyn EngineTransaction> =
                Box::new(PostgresTransaction::on(database.begin().await?));
            Ok(transaction)
        })
    }

    fn continue_held(&self, held: Box<dyn Any + Send>) -> Option<Box<dyn EngineTransaction>> {
        // Only a transaction of this engine's own database handle can be continued.
        let held = held.downcast::<OpenTransaction>().ok();
        let held = held.filter(|held| held.is_of(&self.database))?;
        Some(Box::new(PostgresTransaction::on(*held)))
    }

    fn join<'t>(&self, transaction: Box<dyn ForeignTransaction + 't>) -> Result<Box<dyn EngineEffects + 't>> {
        if self.is_closed() {
            return Err(esker_coord_api::Error::Closed);
        }
        Ok(Box::new(JoinedTransaction::new(
            self.database.clone(),
            transaction,
        )))
    }
}
